package tallymq.internal.receiving;

import com.google.common.primitives.Longs;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Blockers;
import tallymq.internal.tables.OwnRows.Wait;

/** A listener's messages whose rows another session holds. It paces their tries, and names a block that lasts. */
final class BlockedMessages {
    private static final int COUNT_MAX = 10_000;
    private static final long REPORTED_AFTER_MS = 10_000;
    /** Before the first report, so that it can name the session. */
    private static final long LOOKED_UP_AFTER_MS = 8000;

    private static final Duration LOOKUP_INTERVAL = Duration.ofSeconds(15);
    private static final long LOOKUP_PAUSE_MS = 250;
    private static final Duration WARNING_INTERVAL = Duration.ofMinutes(1);
    private static final Duration WARY = Duration.ofMinutes(1);
    /** A message that has not come back so long after its delay has gone to another consumer. */
    private static final Duration FORGOTTEN_AFTER = Duration.ofSeconds(30);

    private static final long DELAY_MS_MIN = 1000;
    private static final long DELAY_MS_MAX = 30_000;
    /** Limits the delay of a few messages, whose tries cost little. */
    private static final long DELAY_MS_PER_MESSAGE = 4000;

    private final Listener.Options options;
    private final Blockers blockers;
    /** By message id, the oldest first. */
    private final Map<String, Entry> entries = new LinkedHashMap<>();

    private Deadline waryUntil = Deadline.after(WARY);
    private Deadline nextLookup = Deadline.after(Duration.ZERO);
    private Deadline nextWarning = Deadline.after(Duration.ZERO);
    private Set<Long> warnedSessions = Set.of();

    /**
     * A blocked message.
     *
     * @param sinceMs when its first blocked try began
     * @param blockedMs the time from then to the end of its last blocked try
     * @param wasSuspect makes it a problem from its first try, because the holder has outlasted a lease already
     */
    private record Entry(long sinceMs, long blockedMs, boolean wasSuspect, Deadline expiry, List<Long> sessions) {
        boolean isLasting() {
            return wasSuspect || blockedMs >= REPORTED_AFTER_MS;
        }
    }

    /** One transaction's wait for a message's rows. */
    static final class Try implements AutoCloseable {
        final Wait wait;
        /** Whether a block is likely enough to pay for the limit where that costs round trips. */
        final boolean isWary;

        private final String id;
        private final boolean isSuspect;
        private final boolean isLookup;
        private final long beganMs = nowMs();
        private volatile List<Long> sessions = List.of();
        private volatile boolean hasEnded;

        private Try(Received message, Wait wait, boolean isWary, boolean isLookup) {
            this.id = message.id();
            this.isSuspect = message.raw().getSuspect();
            this.wait = wait;
            this.isWary = isWary;
            this.isLookup = isLookup;
        }

        @Override
        public void close() {
            hasEnded = true;
        }
    }

    BlockedMessages(Listener.Options options, Blockers blockers) {
        this.options = options;
        this.blockers = blockers;
    }

    synchronized Try begin(Received message) {
        // A lost worker's messages come as suspects, or in a later attempt.
        if (message.raw().getSuspect() || message.attempt() > 1) {
            waryUntil = Deadline.after(WARY);
        }
        dropExpired();
        Entry known = entries.get(message.id());
        boolean isDue = known != null && nowMs() - known.sinceMs() >= LOOKED_UP_AFTER_MS && nextLookup.hasPassed();
        // A lost worker blocks many messages, and only the first should cost the long wait.
        Wait wait = isDue || entries.isEmpty() ? Wait.LONG : Wait.SHORT;
        boolean isLookup = isDue || (entries.isEmpty() && message.raw().getSuspect());
        var begun = new Try(message, wait, !waryUntil.hasPassed(), isLookup);
        if (isDue) {
            nextLookup = Deadline.after(LOOKUP_INTERVAL);
        }
        if (isLookup) {
            Threads.named("blockers", true).newThread(() -> lookUp(begun)).start();
        }
        return begun;
    }

    /** Records that a try was blocked, and returns what gives its message back. */
    synchronized BlockedException noteBlocked(Try blocked) {
        waryUntil = Deadline.after(WARY);
        Entry known = entries.get(blocked.id);
        if (known == null && entries.size() >= COUNT_MAX) {
            entries.remove(entries.keySet().iterator().next());
        }
        long sinceMs = known == null ? blocked.beganMs : known.sinceMs();
        long blockedMs = nowMs() - sinceMs;
        int count = known == null ? entries.size() + 1 : entries.size();
        Duration delay = delay(blockedMs, count);
        List<Long> sessions = known == null || blocked.isLookup ? blocked.sessions : known.sessions();
        boolean wasSuspect = known == null ? blocked.isSuspect : known.wasSuspect();
        var entry = new Entry(sinceMs, blockedMs, wasSuspect, Deadline.after(delay.plus(FORGOTTEN_AFTER)), sessions);
        entries.put(blocked.id, entry);
        if (entry.isLasting()) {
            warn();
        }
        return new BlockedException(delay);
    }

    /** Notes that a message has had another outcome. */
    synchronized void forget(Received message) {
        entries.remove(message.id());
    }

    /** Describes the messages once one of them has been blocked for long. */
    synchronized Optional<String> problem() {
        dropExpired();
        if (entries.values().stream().noneMatch(Entry::isLasting)) {
            return Optional.empty();
        }
        long longestMs = entries.values().stream().mapToLong(Entry::blockedMs).reduce(0, Math::max);
        return Optional.of("The consumer of " + options.topic() + ", group " + options.group() + ", has "
                + entries.size() + (entries.size() == 1 ? " blocked message" : " blocked messages")
                + ", the oldest for " + longestMs / 1000 + " s. Another database session holds their rows in TallyMQ's "
                + "tables: a slow handler, or one whose machine is gone. They wait without using attempts. "
                + blockers.advice(sessions()));
    }

    /** Returns the delay of a message that has been blocked for so long, as one of {@code count}. */
    static Duration delay(long blockedMs, int count) {
        // Only time tells a short lock from a lost worker. So a key waits at most a third longer than its lock lasts.
        long backoffMs = Math.min(blockedMs / 3, count * DELAY_MS_PER_MESSAGE);
        return Duration.ofMillis(Longs.constrainToRange(backoffMs, DELAY_MS_MIN, DELAY_MS_MAX));
    }

    /** The database tells who holds a row only while a statement waits for it. */
    private void lookUp(Try waiting) {
        while (waiting.sessions.isEmpty() && Threads.sleep(LOOKUP_PAUSE_MS) && !waiting.hasEnded) {
            waiting.sessions = blockers.find();
        }
    }

    private void warn() {
        Set<Long> sessions = sessions();
        if (nextWarning.hasPassed() || !warnedSessions.containsAll(sessions)) {
            nextWarning = Deadline.after(WARNING_INTERVAL);
            warnedSessions = sessions;
            problem().ifPresent(text -> Problems.LOG.log(Level.WARNING, text));
        }
    }

    private Set<Long> sessions() {
        return entries.values().stream()
                .flatMap(entry -> entry.sessions().stream())
                .collect(Collectors.toSet());
    }

    private void dropExpired() {
        entries.values().removeIf(entry -> entry.expiry().hasPassed());
    }

    private static long nowMs() {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
    }
}

package tallymq.internal.receiving;

import com.google.common.primitives.Ints;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntSupplier;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Deadline;

/** The messages that a listener has fetched and not finished. Only fast handlers get messages ahead, or long runs. */
final class Backlog {
    private static final int AHEAD_MAX = 128;
    private static final int RUN_LENGTH_MAX = 128;
    /** With so many messages or bytes waiting, only idle workers get more: one message each. */
    private static final int WAITING_MAX = 512;

    private static final long BYTES_MAX = 16 << 20;
    /** As many messages may wait as the workers have finished in this time. A run should take about as long. */
    private static final Duration RECENT = Duration.ofMillis(250);

    private static final double NEWEST_WEIGHT = 0.25;
    private static final Duration OUTAGE_PAUSE = Duration.ofSeconds(1);

    /** How many handlers may run now. */
    private final IntSupplier workers;

    /** The runs that have messages waiting, by key. */
    private final Map<String, Run> waiting = new LinkedHashMap<>();

    private final Map<Run, Received> running = new HashMap<>();
    private final Queue<Deadline> recentFinishes = new ArrayDeque<>();
    private int waitingCount;
    private long waitingBytes;
    /** The failed, postponed and released messages whose report the broker has not answered. */
    private int unreportedCount;
    /** The moving average of a handler's time, or 0 until it is measured. */
    private double handlingNanos;
    /** Halved whenever a run is cut short. If most messages fail, long runs would only be delivered again and again. */
    private int runLengthLimit = RUN_LENGTH_MAX;

    private Deadline pausedUntil = Deadline.after(Duration.ZERO);
    /** From then on, each pause is followed by a single message. It is null unless the database is read-only. */
    private @Nullable Deadline probingFrom;

    private boolean closed;

    /** How many messages to fetch, in all and of one key. */
    record Room(int count, int perKey) {}

    Backlog(IntSupplier workers) {
        this.workers = workers;
    }

    /** Returns how many more messages fit, once that is worth a call. */
    synchronized Room awaitRoom() throws InterruptedException {
        while (true) {
            Room room = room();
            if (room.count() > 0 && pausedUntil.hasPassed()) {
                if (probingFrom == null || !probingFrom.hasPassed()) {
                    return room;
                }
                pause();
                return new Room(1, 1);
            }
            wait(100);
        }
    }

    private Room room() {
        // A run occupies one worker, however long it is.
        int idle = Math.max(0, workers.getAsInt() - running.size() - ready().size() - unreportedCount);
        if (waitingCount >= WAITING_MAX || waitingBytes >= BYTES_MAX) {
            return new Room(idle, 1);
        }
        int ahead = ahead();
        int free = workers.getAsInt() + ahead - waitingCount - running.size() - unreportedCount;
        if (idle == 0 && free <= ahead / 2) {
            return new Room(0, 1);
        }
        int perKey = runLength();
        // The call may wait until a busy key's current run has ended, and must then have room for its next one.
        return new Room(Math.max(free, idle + perKey - 1), perKey);
    }

    private int runLength() {
        if (handlingNanos == 0) {
            return 1;
        }
        return Ints.constrainToRange((int) (RECENT.toNanos() / handlingNanos), 1, runLengthLimit);
    }

    /** Notes the time of a successful message that may come in runs. */
    synchronized void measure(Duration handling) {
        double weight = handlingNanos == 0 ? 1 : NEWEST_WEIGHT;
        handlingNanos += weight * (handling.toNanos() - handlingNanos);
        runLengthLimit = Math.min(runLengthLimit + 1, RUN_LENGTH_MAX);
    }

    /** Adds a run. Removes and returns what is left of the key's previous one, whose lease must have ended. */
    synchronized List<Received> add(Run run) {
        Run previous = waiting.get(run.key);
        List<Received> stale = previous == null ? List.of() : removeRest(previous);
        waiting.put(run.key, run);
        run.waiting.forEach(message -> count(message, 1));
        return stale;
    }

    synchronized boolean hasNext(Run run) {
        return !closed && !run.waiting.isEmpty();
    }

    /** Returns a run's next message, or nothing if the rest is to be given back, or has been. */
    synchronized Optional<Received> begin(Run run) {
        if (!hasNext(run)) {
            return Optional.empty();
        }
        Received message = removeNext(run);
        running.put(run, message);
        return Optional.of(message);
    }

    synchronized void finish(Run run) {
        if (running.remove(run) != null) {
            recentFinishes.add(Deadline.after(RECENT));
            notifyAll();
        }
    }

    /** Lets messages take up room until their report has ended, so that slow reports slow the fetching. */
    synchronized CompletableFuture<?> keepRoomUntil(CompletableFuture<?> reported, int count) {
        unreportedCount += count;
        return reported.whenComplete((reply, error) -> freeRoom(count));
    }

    private synchronized void freeRoom(int count) {
        unreportedCount -= count;
        notifyAll();
    }

    synchronized boolean isOverloaded() {
        return running.size() > workers.getAsInt();
    }

    synchronized List<Received> running() {
        return List.copyOf(running.values());
    }

    synchronized void pause() {
        pausedUntil = Deadline.after(OUTAGE_PAUSE);
    }

    /** Unless {@link #stopProbing} comes first, limits the fetching to one message in each pause from this time on. */
    synchronized void probeFrom(Deadline from) {
        if (probingFrom == null) {
            probingFrom = from;
        }
    }

    synchronized void stopProbing() {
        probingFrom = null;
    }

    synchronized void close() {
        closed = true;
    }

    /** Removes what was fetched ahead if the handlers have become slow, so that other processes can take it. */
    synchronized List<Received> removeSurplus() {
        if (ahead() > 0) {
            return List.of();
        }
        int kept = Math.max(0, workers.getAsInt() - running.size());
        return removeAll(ready().stream().skip(kept).toList());
    }

    synchronized List<Received> removeWaiting() {
        return removeAll(List.copyOf(waiting.values()));
    }

    synchronized List<Received> removeRest(Run run) {
        if (!run.waiting.isEmpty()) {
            runLengthLimit = Math.max(1, runLengthLimit / 2);
        }
        return removeAll(List.of(run));
    }

    private List<Received> removeAll(List<Run> runs) {
        var removed = new ArrayList<Received>();
        for (Run run : runs) {
            while (!run.waiting.isEmpty()) {
                removed.add(removeNext(run));
            }
        }
        return removed;
    }

    private Received removeNext(Run run) {
        Received message = run.waiting.remove();
        count(message, -1);
        if (run.waiting.isEmpty()) {
            waiting.remove(run.key);
        }
        return message;
    }

    private void count(Received message, int sign) {
        waitingCount += sign;
        waitingBytes += (long) sign * message.raw().getBody().size();
    }

    /** Returns the runs that wait for a worker. */
    private List<Run> ready() {
        return waiting.values().stream()
                .filter(run -> !running.containsKey(run))
                .toList();
    }

    private int ahead() {
        while (!recentFinishes.isEmpty()
                && (recentFinishes.size() > AHEAD_MAX
                        || recentFinishes.element().hasPassed())) {
            recentFinishes.remove();
        }
        return recentFinishes.size();
    }
}

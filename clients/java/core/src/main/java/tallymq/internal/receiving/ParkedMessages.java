package tallymq.internal.receiving;

import com.google.common.collect.Lists;
import com.google.common.primitives.Longs;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import tallymq.internal.common.BoundedLog;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;

/**
 * The messages whose tenant's database is unusable. They stay leased, because a released message comes again before all
 * others, and a failed one uses an attempt. A few at a time are released for another try, and more once those succeed.
 */
final class ParkedMessages {
    private static final int COUNT_MAX = 10_000;
    private static final long INTERVAL_MS_MIN = 1000;
    private static final long INTERVAL_MS_MAX = 120_000;
    /** A try may wait long for its pool, so the interval is this multiple of its time. */
    private static final int INTERVAL_TRIES = 4;

    private final int workers;
    private final Leases leases;
    private final ScheduledExecutorService timer;
    private final Problems problems;
    private final String activity;
    private final BoundedLog log = new BoundedLog(Level.WARNING, "parked messages");
    private final List<String> receipts = new ArrayList<>();
    private final Set<String> failedIds = new HashSet<>();
    private long intervalMs;
    private int batchSize;
    private boolean isScheduled;
    private boolean isClosed;

    ParkedMessages(Listener.Options options, Leases leases, ScheduledExecutorService timer, Problems problems) {
        this.workers = options.concurrency();
        this.leases = leases;
        this.timer = timer;
        this.problems = problems;
        this.activity = "Reaching the database of some messages of " + options.name();
    }

    /** Takes over a message's lease, and returns true, unless there is no room or the outage may be over. */
    synchronized boolean park(Received message, Throwable error, Duration tried) {
        if (isClosed || receipts.size() >= COUNT_MAX) {
            return false;
        }
        // The default database also answers after a lost connection, or just after its own outage. So parking, which
        // can take minutes, begins only once a message has failed twice.
        if (!isScheduled && failedIds.size() < COUNT_MAX && failedIds.add(message.id())) {
            return false;
        }
        failedIds.clear();
        receipts.add(leases.handOver(message));
        batchSize = workers;
        intervalMs = Longs.constrainToRange(INTERVAL_TRIES * tried.toMillis(), INTERVAL_MS_MIN, INTERVAL_MS_MAX);
        if (!isScheduled) {
            isScheduled = true;
            timer.schedule(this::releaseBatch, intervalMs, TimeUnit.MILLISECONDS);
        }
        problems.report(activity, error);
        log.log("The database of " + message + " is unusable. The message waits, and the others go on.", error);
        return true;
    }

    synchronized void renew() {
        Lists.partition(receipts, Leases.HELD_MAX).forEach(leases::extend);
    }

    synchronized void close() {
        isClosed = true;
        while (!receipts.isEmpty()) {
            releaseOldest(Leases.HELD_MAX);
        }
    }

    private synchronized void releaseBatch() {
        if (receipts.isEmpty()) {
            isScheduled = false;
            problems.clear(activity);
            return;
        }
        releaseOldest(batchSize);
        timer.schedule(this::releaseBatch, intervalMs, TimeUnit.MILLISECONDS);
        // The next failure resets both.
        batchSize = Math.min(2 * batchSize, Leases.HELD_MAX);
        intervalMs = Math.max(intervalMs / 2, INTERVAL_MS_MIN);
    }

    private void releaseOldest(int count) {
        List<String> oldest = receipts.subList(0, Math.min(count, receipts.size()));
        leases.releaseReceipts(List.copyOf(oldest));
        oldest.clear();
    }
}

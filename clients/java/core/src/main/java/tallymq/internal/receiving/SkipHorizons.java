package tallymq.internal.receiving;

import java.time.Duration;
import java.util.Map;
import tallymq.internal.common.Deadline;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.SkipHorizonRows;

/**
 * A message that was skipped, purged or filtered has no inbox row. If it returned by itself, it would be applied after
 * later messages of its key. Each delivery tells up to when the group has passed over messages of its queue. The inbox
 * stores that skip horizon, because a restore may take it from the cluster. See clients/writing-a-client.md.
 */
final class SkipHorizons {
    /** The broker recognizes the first two words. */
    static final String REASON = "skipped before: the group has passed over messages of its time, "
            + "and may have applied later ones of its key";
    /** Less than a restore or a failover takes. */
    private static final Duration CACHED = Duration.ofSeconds(2);

    private final Database database;
    private final String group;
    private final String topic;

    private volatile Reading last = new Reading(Map.of(), Deadline.after(Duration.ZERO));

    private record Reading(Map<Long, Map<Long, Long>> byQueue, Deadline expiry) {
        Map<Long, Long> bySource(long queue) {
            return byQueue.getOrDefault(queue, Map.of());
        }
    }

    SkipHorizons(Database database, String group, String topic) {
        this.database = database;
        this.group = group;
        this.topic = topic;
    }

    /**
     * Stores a delivery's horizon, and returns whether the group has passed over the message unless the inbox has it.
     * This precedes the handler's transaction, in which it would take MySQL's snapshot and hold up the queue. It also
     * precedes the interceptors, so the horizons are in one database, whichever those choose for a message.
     */
    boolean isSkipped(Received message) {
        long queue = message.raw().getQueue();
        long source = message.raw().getSkipHorizonSource();
        long horizonMs = message.raw().getSkipHorizonTimeMs();
        long returningMs = message.raw().getReturningTimeMs();
        Reading reading = last;
        boolean isNews = horizonMs > reading.bySource(queue).getOrDefault(source, 0L);
        if (isNews) {
            database.update(sql -> new SkipHorizonRows(sql, group, topic).store(queue, source, horizonMs));
        }
        if (isNews || (returningMs != 0 && reading.expiry().hasPassed())) {
            var byQueue = database.read(sql -> new SkipHorizonRows(sql, group, topic).read());
            reading = new Reading(byQueue, Deadline.after(CACHED));
            last = reading;
        }
        // This cluster's own horizons span the time that it has lost, so they do not stop what a shipper sends again.
        boolean mayBeLost = message.raw().getMayBeLost();
        return returningMs != 0
                && reading.bySource(queue).entrySet().stream()
                        .filter(horizon -> !mayBeLost || horizon.getKey() != source)
                        .anyMatch(horizon -> returningMs <= horizon.getValue());
    }
}

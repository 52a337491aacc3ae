package tallymq.internal.receiving;

import com.google.common.collect.Comparators;
import com.google.common.collect.Lists;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Horizons;
import tallymq.internal.tables.InboxRows;
import tallymq.internal.tables.Schema;
import tallymq.internal.tables.Sql;

/**
 * Deletes the old inbox rows of a group and topic. It commits the horizon first, and consumers check that. So nothing
 * is applied twice, even if two pruners overlap or the group is reset meanwhile.
 */
final class Pruner {
    /** Each pass reads all rows. At this rate, the table exceeds its size by a thirtieth. */
    private static final int PASSES_PER_KEEP = 30;

    private final Database database;
    private final Broker broker;
    private final Listener.Options options;
    private final Duration keep;
    private final Duration interval;
    private final String owner = UUID.randomUUID().toString();

    Pruner(Database database, Broker broker, Listener.Options options, Duration keep) {
        this.database = database;
        this.broker = broker;
        this.options = options;
        this.keep = keep;
        this.interval = Comparators.min(
                Comparators.max(keep.dividedBy(PASSES_PER_KEEP), Duration.ofSeconds(10)), Duration.ofDays(1));
        database.update(sql -> {
            var schema = new Schema(sql);
            schema.require("tallymq_pruner");
            schema.requireUnfiltered("tallymq_inbox");
        });
    }

    /** The process that made the last pass may be gone, so each process looks more often than a pass is due. */
    Duration lookInterval() {
        return Comparators.min(interval, Duration.ofMinutes(10));
    }

    /** Makes a pass, if one is due and no other process is making it. */
    void prune() {
        if (!takeLease()) {
            return;
        }
        var plan = new PruningPlan(broker, options, database.query(Sql::clockMs), keep);
        plan.recentByQueue()
                .forEach((queue, recent) ->
                        database.update(sql -> horizons(sql).advance(queue, plan.horizonMs(), recent.first())));
        if (!Threads.sleep(Horizons.GRACE.toMillis())) {
            return;
        }
        String after = "";
        do {
            if (Thread.currentThread().isInterrupted() || !takeLease()) {
                return;
            }
            after = deletePage(plan, after);
        } while (!after.isEmpty());
        database.update(sql -> horizons(sql).finishLease(owner));
    }

    private String deletePage(PruningPlan plan, String after) {
        InboxRows.Page page = database.query(sql -> rows(sql).oldRows(after, plan.horizonMs()));
        List<String> ids = page.rows().entrySet().stream()
                .filter(row -> !plan.keeps(row.getKey(), row.getValue()))
                .map(Map.Entry::getKey)
                .toList();
        for (List<String> chunk : Lists.partition(ids, Sql.IDS_MAX)) {
            long began = System.nanoTime();
            database.update(sql -> rows(sql).delete(chunk, plan.horizonMs()));
            // Handlers get the database for at least as long.
            Threads.sleep(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began));
        }
        return page.last();
    }

    private boolean takeLease() {
        return database.query(sql -> horizons(sql).takeLease(owner, interval));
    }

    private Horizons horizons(Sql sql) {
        return new Horizons(sql, options.group(), options.topic());
    }

    private InboxRows rows(Sql sql) {
        return new InboxRows(sql, options.group(), options.topic());
    }
}

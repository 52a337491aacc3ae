package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import tallymq.RejectException;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Horizons;
import tallymq.internal.tables.InboxRows;
import tallymq.internal.tables.KeyLocks;
import tallymq.internal.tables.Schema;
import tallymq.internal.tables.Sql;
import tallymq.v1.ReceivedMessage;

/** Decides in a handler's transaction whether a message may be applied. */
final class Inbox {
    /** The broker recognizes the first two words. */
    private static final String PRUNED =
            "inbox pruned: it may have been applied before. Only a redrive by its id or this reason applies it";

    private static final String DIFFERS =
            "Group {0} skips message {1} of {2}, although its key or body differs from the copy that was applied. "
                    + "If the handler that published it ran only once, it has repeated a number in derived_from";

    private final Database database;
    private final String group;
    private final String topic;
    /** An interceptor may choose a database for each message, and each database has its own horizons. */
    private final boolean mayBeRouted;
    /** Cleaning a page of key locks for each page's worth that is taken bounds their table. */
    private final AtomicLong keysLocked = new AtomicLong(Sql.IDS_MAX);

    private String cleanedUntil =
            HexFormat.of().toHexDigits(ThreadLocalRandom.current().nextLong());
    private volatile Cached horizons = new Cached(Map.of(), Deadline.after(Duration.ZERO));

    private record Cached(Map<Long, Long> byQueue, Deadline expiry) {}

    Inbox(Database database, Listener listener) {
        this.database = database;
        this.group = listener.options().group();
        this.topic = listener.options().topic();
        this.mayBeRouted = !listener.interceptors().isEmpty();
    }

    void requireTables() {
        database.update(sql -> {
            new Schema(sql).require("tallymq_inbox", "tallymq_turn");
            new Horizons(sql, group, topic).read();
            sql.mark(); // If a filter of the pool refuses savepoints, the start fails, not each message.
        });
    }

    /**
     * Precedes a handler's transaction. On MySQL a plain read in it would take the snapshot, and a handler that locks
     * a row would still read what it held before.
     */
    void readAhead() {
        // With half of their time left, only a very slow claim has to read the horizons with a lock.
        boolean isDue = horizons.expiry().leftMs() < Horizons.CACHED.toMillis() / 2;
        if (isDue && !mayBeRouted && !database.isPostgres()) {
            Deadline expiry = Deadline.after(Horizons.CACHED);
            horizons = new Cached(database.query(sql -> new Horizons(sql, group, topic).read()), expiry);
        }
    }

    /**
     * Inserts the inbox rows and locks the key. Returns false for a duplicate.
     *
     * @param snapshotExpiry when horizons that this transaction reads are too old for other transactions
     * @throws StaleDeliveryException if the delivery is stale
     * @throws RejectException if the message's row may have been pruned
     */
    boolean claim(Sql sql, Received message, Deadline snapshotExpiry) throws SQLException {
        var rows = new InboxRows(sql, group, topic);
        if (!rows.claim(message.inboxRows(), message.timeMs())) {
            long hash = message.derivedHash();
            if (hash != 0 && rows.hasOtherHash(message.raw().getOutboxId(), hash)) {
                Problems.LOG.log(Level.WARNING, DIFFERS, group, message.id(), topic);
            }
            return false;
        }
        if (message.raw().getFencingToken() != 0 && !lockKey(sql, message)) {
            throw new StaleDeliveryException();
        }
        if (!mayBeRouted) {
            requireUnpruned(message, cachedHorizons(sql, snapshotExpiry));
        } else if (sql.isPostgres()) {
            requireUnpruned(message, new Horizons(sql, group, topic).read());
        }
        return true;
    }

    /** Returns the rest of a claim, to run before COMMIT: the reads that would have taken MySQL's snapshot. */
    Sql.Step lateCheck(Sql sql, Received message) throws SQLException {
        long token = message.raw().getFencingToken();
        if (sql.isPostgres() || (token == 0 && !mayBeRouted)) {
            return () -> {};
        }
        String claimedIn = sql.selectedDatabase();
        return () -> {
            String qualifier = sql.qualifierOf(claimedIn); // The handler may have selected a tenant's database.
            long queue = message.raw().getQueue();
            if (token != 0 && token < new KeyLocks(sql, group, topic).watermark(qualifier, queue)) {
                throw new StaleDeliveryException();
            }
            if (mayBeRouted) {
                requireUnpruned(message, new Horizons(sql, group, topic).readIn(qualifier));
            }
        };
    }

    /** Returns whether an outage may concern only a database that an interceptor chose. Call it outside of those. */
    boolean mayBePartialOutage() {
        if (!mayBeRouted) {
            return false;
        }
        try {
            requireTables();
            return true;
        } catch (RuntimeException defaultDatabaseIsDown) {
            return false;
        }
    }

    private Map<Long, Long> cachedHorizons(Sql sql, Deadline snapshotExpiry) throws SQLException {
        Cached cached = horizons;
        if (cached.expiry().hasPassed()) {
            cached = new Cached(new Horizons(sql, group, topic).readLatest(), snapshotExpiry);
            horizons = cached;
        }
        return cached.byQueue();
    }

    private static void requireUnpruned(Received message, Map<Long, Long> horizonsByQueue) {
        long queue = message.raw().getQueue();
        if (message.firstTimeMs() < horizonsByQueue.getOrDefault(queue, 0L)) {
            throw new RejectException(PRUNED);
        }
    }

    boolean has(Received message) {
        return database.query(
                sql -> new InboxRows(sql, group, topic).has(message.raw().getInboxId()));
    }

    /** Stores a failed attempt's token, so that a paused consumer cannot apply what has become a dead letter. */
    void fence(Received message) {
        if (message.raw().getFencingToken() != 0) {
            database.update(sql -> lockKey(sql, message));
        }
    }

    void cleanKeyLocks() {
        while (keysLocked.get() >= Sql.IDS_MAX) {
            cleanedUntil = database.query(sql -> new KeyLocks(sql, group, topic).clean(cleanedUntil));
            keysLocked.addAndGet(-Sql.IDS_MAX);
        }
    }

    private boolean lockKey(Sql sql, Received message) throws SQLException {
        keysLocked.incrementAndGet();
        ReceivedMessage raw = message.raw();
        return new KeyLocks(sql, group, topic).lock(raw.getKeyHash(), raw.getQueue(), raw.getFencingToken());
    }
}

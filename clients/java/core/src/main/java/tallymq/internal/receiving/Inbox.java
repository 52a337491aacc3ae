package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import tallymq.RejectException;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.Command;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Horizons;
import tallymq.internal.tables.InboxRows;
import tallymq.internal.tables.Keepalives;
import tallymq.internal.tables.KeyLockCleaner;
import tallymq.internal.tables.KeyLocks;
import tallymq.internal.tables.OwnRows;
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

    private final long timeoutMs;
    private final Keepalives keepalives;
    private final KeyLockCleaner cleaner;

    private volatile Cached horizons = new Cached(Map.of(), Deadline.after(Duration.ZERO));
    /** Whether a handler on MySQL has selected another database, as for a tenant. */
    private volatile boolean hasSwitched;

    private record Cached(Map<Long, Long> byQueue, Deadline expiry) {}

    Inbox(Database database, Keepalives keepalives, Listener listener) {
        this.database = database;
        this.group = listener.options().group();
        this.topic = listener.options().topic();
        this.mayBeRouted = !listener.interceptors().isEmpty();
        this.timeoutMs = listener.options().timeout().toMillis();
        this.keepalives = keepalives;
        this.cleaner = new KeyLockCleaner(database, group, topic);
    }

    void requireTables(Sql sql) throws SQLException {
        new Schema(sql).require("tallymq_inbox", "tallymq_turn");
        new Horizons(sql, group, topic).read();
        sql.mark(); // If a filter of the pool refuses savepoints, the start fails, not each message.
    }

    /**
     * Precedes a handler's transaction. On MySQL a plain read in it would take the snapshot, and a handler that locks
     * a row would still read what it held before.
     */
    void readAhead() {
        // With half of their time left, only a very slow insert has to read the horizons with a lock.
        boolean isDue = horizons.expiry().leftMs() < Horizons.CACHED.toMillis() / 2;
        if (isDue && !mayBeRouted && !database.isPostgres()) {
            Deadline expiry = Deadline.after(Horizons.CACHED);
            horizons = new Cached(database.read(sql -> new Horizons(sql, group, topic).read()), expiry);
        }
    }

    /**
     * Marks the transaction, inserts the inbox rows, locks the key, and limits the time of later statements.
     *
     * @param snapshotExpiry when horizons that this transaction reads are too old for other transactions
     * @return the rest of the insert, to run before COMMIT, or nothing for a duplicate
     * @throws OwnRows.LockedException if another session holds one of the rows
     * @throws StaleDeliveryException if the delivery is stale
     * @throws RejectException if the message's row may have been pruned, or it has been a dead letter
     */
    Optional<Sql.Step> record(Sql sql, OwnRows own, Received message, Deadline snapshotExpiry) throws SQLException {
        own.probe(() -> probes(sql, message));
        var rows = new InboxRows(sql, group, topic);
        // The limit follows the last lock, because a wait for another delivery is not the handler's time.
        var forHandler = new ArrayList<>(own.ending());
        forHandler.addAll(sql.timeLimit(timeoutMs));
        List<Command> afterInserts = message.isOrdered() ? List.of() : forHandler;
        if (!rows.insertIfNew(own, keepalives, message.inboxRows(), message.timeMs(), afterInserts)) {
            long hash = message.derivedHash();
            if (hash != 0 && rows.hasOtherHash(message.raw().getOutboxId(), hash)) {
                Problems.LOG.log(Level.WARNING, DIFFERS, group, message.id(), topic);
            }
            return Optional.empty();
        }
        String recordedIn = "";
        if (message.isOrdered()) {
            KeyLocks.Locked locked = lockKey(sql, own, message, forHandler);
            requireCurrent(message, locked.token());
            recordedIn = locked.database();
        } else if (mayBeRouted && !sql.isPostgres()) {
            recordedIn = sql.selectedDatabase();
        }
        if (!mayBeRouted) {
            requireUnpruned(message, cachedHorizons(sql, snapshotExpiry));
        } else if (sql.isPostgres()) {
            requireUnpruned(message, new Horizons(sql, group, topic).read());
        }
        ReceivedMessage raw = message.raw();
        if (!raw.getOriginalOutboxId().isEmpty()) {
            // A restore may have lost the row without the replay epoch, by which a later copy is recognized.
            rows.insertIfMissing(own, raw.getOriginalOutboxId(), message.outboxPlace(), message.timeMs());
        }
        new DeadLetterRows(rows, own, message).refuseIfReturned();
        return Optional.of(lateCheck(sql, message, recordedIn));
    }

    private List<Command> probes(Sql sql, Received message) {
        var rows = new InboxRows(sql, group, topic);
        var queries = new ArrayList<Command>();
        message.inboxRows().keySet().forEach(id -> queries.add(rows.probe(id)));
        if (message.isOrdered()) {
            String keyHash = message.raw().getKeyHash();
            queries.add(new KeyLocks(sql, group, topic).probe(keyHash));
        }
        return queries;
    }

    /** Returns the reads that would have taken MySQL's snapshot. */
    private Sql.Step lateCheck(Sql sql, Received message, String recordedIn) {
        if (sql.isPostgres() || (!message.isOrdered() && !mayBeRouted)) {
            return () -> {};
        }
        var keyLocks = new KeyLocks(sql, group, topic);
        long queue = message.raw().getQueue();
        return () -> {
            // One query is enough while handlers stay in their database. In another it may fail, which drivers log.
            if (sql.mayMerge() && !mayBeRouted && !hasSwitched) {
                OptionalLong watermark = keyLocks.watermarkIfIn(recordedIn, queue);
                if (watermark.isPresent()) {
                    requireCurrent(message, watermark.getAsLong());
                    return;
                }
                hasSwitched = true;
            }
            String qualifier = sql.qualifierOf(recordedIn);
            if (message.isOrdered()) {
                requireCurrent(message, keyLocks.watermark(qualifier, queue));
            }
            if (mayBeRouted) {
                requireUnpruned(message, new Horizons(sql, group, topic).readIn(qualifier));
            }
        };
    }

    private static void requireCurrent(Received message, long recordedToken) {
        if (message.raw().getFencingToken() < recordedToken) {
            throw new StaleDeliveryException();
        }
    }

    /** Returns whether an outage may concern only a database that an interceptor chose. Call it outside of those. */
    boolean mayBePartialOutage() {
        if (!mayBeRouted) {
            return false;
        }
        try {
            database.update(this::requireTables);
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
        return database.read(
                sql -> new InboxRows(sql, group, topic).has(message.raw().getInboxId()));
    }

    /** Stores a failed attempt's token, so that a paused consumer cannot apply what has become a dead letter. */
    void fence(Received message) {
        if (message.raw().getFencingToken() != 0) {
            database.update(sql -> lockKey(sql, OwnRows.withoutLimit(sql), message, List.of()));
        }
    }

    /** Stores the dead-letter rows of a message, before it may become a dead letter. */
    void noteDeadLetter(Received message) {
        if (message.isOrdered()) {
            database.update(sql -> {
                var rows = new InboxRows(sql, group, topic);
                new DeadLetterRows(rows, OwnRows.withoutLimit(sql), message).note();
            });
        }
    }

    void cleanKeyLocks() {
        cleaner.clean();
    }

    private KeyLocks.Locked lockKey(Sql sql, OwnRows own, Received message, List<Command> following)
            throws SQLException {
        cleaner.noteToken();
        ReceivedMessage raw = message.raw();
        return new KeyLocks(sql, group, topic)
                .lock(own, raw.getKeyHash(), raw.getQueue(), raw.getFencingToken(), following);
    }
}

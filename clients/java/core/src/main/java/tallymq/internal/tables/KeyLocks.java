package tallymq.internal.tables;

import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.TreeMap;

/**
 * The rows of tallymq_turn, each with the highest fencing token of a key. An old row may be deleted once its token is
 * merged into the watermark of its queue, because tokens grow across the whole queue.
 */
public record KeyLocks(Sql sql, String group, String topic) {
    private static final String WATERMARK = "queue ";
    private static final String OWN = "consumer_group = ? AND topic = ?";
    private static final Duration KEPT = Duration.ofDays(7);

    /**
     * What a transaction has found under a key's lock.
     *
     * @param token the highest token that was recorded, which may be the transaction's own
     * @param database the database that has the row on MySQL, and an empty string on PostgreSQL
     */
    public record Locked(long token, String database) {}

    /**
     * What a scan has found.
     *
     * @param old the keys that were unused since {@code beforeMs}
     * @param watermarks their highest token, by queue
     * @param next where the next page starts, which is empty after the last
     */
    record Page(List<String> old, long beforeMs, Map<Long, Long> watermarks, String next) {}

    /** Returns a queue's watermark, or 0. It takes no lock, which would make the handlers of the queue wait. */
    public long watermark(String qualifier, long queue) throws SQLException {
        String query = "SELECT MAX(token) FROM " + qualifier + "tallymq_turn WHERE " + OWN + " AND turn = ?";
        return sql.row(query, group, topic, WATERMARK + queue).number(0);
    }

    /** Like {@link #watermark}, but returns nothing unless the connection to MySQL still has this database selected. */
    public OptionalLong watermarkIfIn(String database, long queue) throws SQLException {
        String query = "SELECT MAX(token), DATABASE() FROM tallymq_turn WHERE " + OWN + " AND turn = ?";
        try {
            Sql.Row found = sql.row(query, group, topic, WATERMARK + queue);
            return found.text(1).equals(database) ? OptionalLong.of(found.number(0)) : OptionalLong.empty();
        } catch (SQLException error) {
            // Another database may lack the table. On MySQL these errors leave the transaction intact.
            if (SqlErrors.isMissingTable(error) || SqlErrors.isForbidden(error)) {
                return OptionalLong.empty();
            }
            throw error;
        }
    }

    /**
     * Locks a key and records a token. On MySQL it leaves the {@link #watermark} to a call after the handler, because a
     * plain read would take the snapshot.
     *
     * @param following runs once the key is locked
     */
    public Locked lock(OwnRows own, String keyHash, long queue, long token, List<Command> following)
            throws SQLException {
        var commands = new ArrayList<>(List.of(raise(keyHash, queue, token), selectHighest(keyHash, queue)));
        commands.addAll(following);
        List<Sql.Result> results = own.run(commands);
        Sql.Row highest = results.get(1).row();
        if (!sql.isPostgres()) {
            return new Locked(highest.number(0), highest.text(1));
        }
        Sql.Row raised = results.getFirst().row();
        boolean isSerializable = raised.text(1).equals("serializable");
        return new Locked(
                Math.max(raised.number(0), isSerializable ? watermarkAtSerializable(own, queue) : highest.number(0)),
                "");
    }

    /** Returns MySQL's query that locks a key's row without a wait. */
    public Command probe(String keyHash) {
        String query = "SELECT 1 FROM tallymq_turn WHERE " + OWN + " AND turn = ? FOR UPDATE NOWAIT";
        return Command.query(query, group, topic, keyHash);
    }

    /** Queries the key's token. On PostgreSQL it also reads the watermark, but at SERIALIZABLE neither. */
    private Command selectHighest(String keyHash, long queue) {
        String fromRow = " FROM tallymq_turn WHERE " + OWN + " AND turn = ?";
        if (!sql.isPostgres()) {
            return Command.query("SELECT token, DATABASE()" + fromRow + " FOR UPDATE", group, topic, keyHash);
        }
        // FOR UPDATE bypasses an old snapshot. A lock on the watermark would serialize all handlers of the queue.
        String highest = "SELECT GREATEST(token, (SELECT token" + fromRow + "))" + fromRow + " FOR UPDATE";
        String query = "SELECT CASE WHEN current_setting('transaction_isolation') <> 'serializable' THEN (" + highest
                + ") END";
        return Command.query(query, group, topic, WATERMARK + queue, group, topic, keyHash);
    }

    /** Finds the unused rows of one page. */
    Page scan(String after) throws SQLException {
        long beforeMs = sql.clockMs() - KEPT.toMillis();
        String query = "SELECT turn, queue, token, changed_ms FROM tallymq_turn WHERE " + OWN
                + " AND turn > ? AND turn < ? ORDER BY turn LIMIT " + Sql.IDS_MAX;
        List<Sql.Row> page = sql.rows(query, group, topic, after, WATERMARK);
        var old = new ArrayList<String>();
        var watermarks = new TreeMap<Long, Long>();
        for (Sql.Row row : page) {
            if (row.number(3) < beforeMs) {
                old.add(row.text(0));
                watermarks.merge(row.number(1), row.number(2), Math::max);
            }
        }
        String next = page.size() < Sql.IDS_MAX ? "" : page.getLast().text(0);
        return new Page(old, beforeMs, watermarks, next);
    }

    /** Deletes the rows of a page that are still unused. */
    void delete(Page page) throws SQLException {
        List<String> old = page.old();
        for (var watermark : page.watermarks().entrySet()) {
            sql.run(raise(WATERMARK + watermark.getKey(), watermark.getKey(), watermark.getValue()));
        }
        if (!old.isEmpty()) {
            String stillOld = OWN + " AND changed_ms < ? AND turn IN (" + Sql.repeat("?", old.size()) + ")";
            sql.deleteByKey("tallymq_turn", stillOld, group, topic, page.beforeMs(), old);
        }
    }

    /** A SELECT's predicate lock would make handlers of unrelated keys abort one another. An upsert takes none. */
    private long watermarkAtSerializable(OwnRows own, long queue) throws SQLException {
        return own.runAlone(Sql.rolledBack(raise(WATERMARK + queue, queue, 0)))
                .get(1)
                .row()
                .number(0);
    }

    /** Stores a token unless the row has a higher one. Only PostgreSQL returns the row's token and the isolation. */
    private Command raise(String name, long queue, long token) {
        String onPostgres = """
                ON CONFLICT (consumer_group, topic, turn) DO UPDATE
                SET token = GREATEST(tallymq_turn.token, excluded.token), changed_ms =
                  CASE WHEN excluded.token > tallymq_turn.token THEN excluded.changed_ms ELSE tallymq_turn.changed_ms END
                RETURNING token, current_setting('transaction_isolation')""";
        String onMySql = """
                ON DUPLICATE KEY UPDATE changed_ms = IF(VALUES(token) > token, VALUES(changed_ms), changed_ms),
                  token = GREATEST(token, VALUES(token))""";
        String insert = "INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms) "
                + "VALUES (?, ?, ?, ?, ?, " + sql.clock() + ") ";
        return sql.isPostgres()
                ? Command.query(insert + onPostgres, group, topic, name, queue, token)
                : Command.update(insert + onMySql, group, topic, name, queue, token);
    }
}

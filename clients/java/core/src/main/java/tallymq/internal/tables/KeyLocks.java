package tallymq.internal.tables;

import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;

/**
 * The rows of tallymq_turn, each with the highest fencing token of a key. An old row may be deleted once its token is
 * merged into the watermark of its queue, because tokens grow across the whole queue.
 */
public record KeyLocks(Sql sql, String group, String topic) {
    private static final String WATERMARK = "queue ";
    private static final String OWN = "consumer_group = ? AND topic = ?";
    private static final Duration KEPT = Duration.ofDays(7);

    /** Returns a queue's watermark, or 0. It takes no lock, which would make the handlers of the queue wait. */
    public long watermark(String qualifier, long queue) throws SQLException {
        String query = "SELECT MAX(token) FROM " + qualifier + "tallymq_turn WHERE " + OWN + " AND turn = ?";
        return sql.row(query, group, topic, WATERMARK + queue).number(0);
    }

    /**
     * Locks a key and records a token. Returns false if a later delivery of the key has been handled. On MySQL it leaves
     * the {@link #watermark} to a call after the handler, because a plain read would take the snapshot.
     */
    public boolean lock(String keyHash, long queue, long token) throws SQLException {
        List<Sql.Row> own = raise(keyHash, queue, token);
        if (sql.isPostgres() && own.get(0).text(1).equals("serializable")) {
            return Math.max(own.get(0).number(0), watermarkAtSerializable(queue)) <= token;
        }
        if (!sql.isPostgres()) {
            String higher = "SELECT 1 FROM tallymq_turn WHERE " + OWN + " AND turn = ? AND token > ? FOR UPDATE";
            return !sql.exists(higher, group, topic, keyHash, token);
        }
        // FOR UPDATE bypasses an old snapshot. A lock on the watermark would serialize all handlers of the queue.
        String query = "SELECT token, (SELECT token FROM tallymq_turn WHERE " + OWN + " AND turn = ?) "
                + "FROM tallymq_turn WHERE " + OWN + " AND turn = ? FOR UPDATE";
        Sql.Row tokens = sql.row(query, group, topic, WATERMARK + queue, group, topic, keyHash);
        return Math.max(tokens.number(0), tokens.number(1)) <= token;
    }

    /** Deletes the unused rows of one page. Returns where the next page starts, which is empty after the last. */
    public String clean(String after) throws SQLException {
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
        for (var watermark : watermarks.entrySet()) {
            raise(WATERMARK + watermark.getKey(), watermark.getKey(), watermark.getValue());
        }
        if (!old.isEmpty()) {
            String stillOld = OWN + " AND changed_ms < ? AND turn IN (" + Sql.repeat("?", old.size()) + ")";
            sql.deleteByKey("tallymq_turn", stillOld, group, topic, beforeMs, old);
        }
        return page.size() < Sql.IDS_MAX ? "" : page.get(page.size() - 1).text(0);
    }

    /** A SELECT's predicate lock would make handlers of unrelated keys abort one another. An upsert takes none. */
    private long watermarkAtSerializable(long queue) throws SQLException {
        sql.execute("SAVEPOINT tallymq_watermark");
        long watermark = raise(WATERMARK + queue, queue, 0).get(0).number(0);
        sql.executeTogether("ROLLBACK TO SAVEPOINT tallymq_watermark", "RELEASE SAVEPOINT tallymq_watermark");
        return watermark;
    }

    /** Stores a token unless the row has a higher one. Only PostgreSQL returns the row's token and the isolation. */
    private List<Sql.Row> raise(String name, long queue, long token) throws SQLException {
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
        if (sql.isPostgres()) {
            return sql.rows(insert + onPostgres, group, topic, name, queue, token);
        }
        sql.update(insert + onMySql, group, topic, name, queue, token);
        return List.of();
    }
}

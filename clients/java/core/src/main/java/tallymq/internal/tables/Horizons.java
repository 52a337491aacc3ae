package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.dynatrace.hash4j.hashing.HashValue128;
import com.dynatrace.hash4j.hashing.Hashing;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/**
 * The rows of tallymq_pruned, and the pruner's lease. A queue's horizon is a time: the group had finished every message
 * that became visible before it, and their inbox rows may be gone.
 */
public record Horizons(Sql sql, String group, String topic) {
    /** How long a consumer relies on the horizons that it has read. */
    public static final Duration CACHED = Duration.ofSeconds(1);
    /** How long a pruner waits between moving a horizon and deleting rows. */
    public static final Duration GRACE = Duration.ofSeconds(3);

    private static final long LEASE_MS = 60_000;
    private static final String OWN = "consumer_group = ? AND topic = ?";

    /** Returns the horizon of each queue that was pruned, in Unix milliseconds. */
    public Map<Long, Long> read() throws SQLException {
        return readIn("");
    }

    /** Like {@link #read}, in the database of a {@linkplain Sql#qualifierOf qualifier}. */
    public Map<Long, Long> readIn(String qualifier) throws SQLException {
        return select(qualifier, "");
    }

    /** Like {@link #read}, but takes no snapshot on MySQL. A pruner there waits until the transaction ends. */
    public Map<Long, Long> readLatest() throws SQLException {
        return select("", sql.isPostgres() ? "" : " LOCK IN SHARE MODE");
    }

    private Map<Long, Long> select(String qualifier, String locking) throws SQLException {
        String query = "SELECT queue, before_ms FROM " + qualifier + "tallymq_pruned WHERE " + OWN + locking;
        Sql.Result found = new Schema(sql)
                .runUnfiltered("tallymq_pruned", List.of(Command.query(query, group, topic)))
                .getFirst();
        return found.rows().stream().collect(Collectors.toMap(row -> row.number(0), row -> row.number(1)));
    }

    /** Moves a queue's horizon, unless it is later already. */
    public void advance(long queue, long beforeMs, long beforeOffset) throws SQLException {
        sql.insertOrIgnore(
                TableKey.HORIZONS,
                "(consumer_group, topic, queue, before_ms, before_offset) VALUES (?, ?, ?, 0, 0)",
                group,
                topic,
                queue);
        String update = "UPDATE tallymq_pruned SET before_ms = ?, before_offset = ? WHERE " + OWN
                + " AND queue = ? AND before_ms < ?";
        sql.update(update, beforeMs, beforeOffset, group, topic, queue, beforeMs);
        if (!sql.isPostgres()) {
            new InboxRows(sql, "", "").insert(noticeId(), new InboxRows.Place(0, 0), beforeMs);
        }
        if (read().getOrDefault(queue, 0L) < beforeMs) {
            throw new SQLException("An update of tallymq_pruned had no effect.");
        }
    }

    /** Takes or renews the lease. Returns false if another pruner has it, or has finished within the interval. */
    public boolean takeLease(String owner, Duration interval) throws SQLException {
        long nowMs = sql.clockMs();
        sql.insertOrIgnore(
                TableKey.PRUNERS,
                "(consumer_group, topic, owner, until_ms, finished_ms) VALUES (?, ?, '', 0, 0)",
                group,
                topic);
        String update = "UPDATE tallymq_pruner SET owner = ?, until_ms = ? WHERE " + OWN
                + " AND (owner = ? OR (until_ms <= ? AND finished_ms <= ?))";
        return sql.update(update, owner, nowMs + LEASE_MS, group, topic, owner, nowMs, nowMs - interval.toMillis()) > 0;
    }

    public void finishLease(String owner) throws SQLException {
        String update = "UPDATE tallymq_pruner SET owner = '', until_ms = 0, finished_ms = " + sql.clock();
        sql.update(update + " WHERE " + OWN + " AND owner = ?", group, topic, owner);
    }

    /** This inbox row tells a consumer on MySQL who may not read tallymq_pruned that pruning has run. */
    private String noticeId() {
        HashValue128 hash = Hashing.xxh3_128().hashBytesTo128Bits((group + " " + topic).getBytes(UTF_8));
        return "%016x%016x".formatted(hash.getMostSignificantBits(), hash.getLeastSignificantBits());
    }
}

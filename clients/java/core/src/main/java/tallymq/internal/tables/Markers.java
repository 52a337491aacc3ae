package tallymq.internal.tables;

import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;

/** The rows of tallymq_txn. What a query returns counts only once its transaction has committed. */
public record Markers(Sql sql) {
    /** The state of a row that records the commit of the application's work. */
    public static final int MARKER = 1;
    /** The state of a row that has taken a marker's key, so that the marker can no longer be inserted. */
    public static final int FENCE = 2;

    private static final String COLUMNS = "(txn_id, state, created_ms) ";
    private static final String INTO = "tallymq_txn " + COLUMNS;

    /** Fails if a check has fenced the id. */
    public void insert(String id) throws SQLException {
        sql.update("INSERT INTO " + INTO + "VALUES (?, 1, " + sql.clock() + ")", id);
    }

    /**
     * Returns whether {@link #insertIfIn} is available. On MySQL it is not: a replica that repeats the statement would
     * find another identity, and skip the marker.
     */
    public boolean canTestIdentity() {
        return sql.isPostgres() && sql.mayMerge();
    }

    /** Like {@link #insert}, but in any other database it inserts nothing and returns false. */
    public boolean insertIfIn(Identity expected, String id) throws SQLException {
        String insert =
                "INSERT INTO " + INTO + "SELECT ?, 1, " + sql.clock() + " WHERE " + Identity.POSTGRES_KEY + " = ?";
        // The count is also 0 if a trigger has redirected the row.
        return sql.update(insert, id, expected.key()) > 0
                || Identity.readKey(sql).equals(expected.key());
    }

    /** Returns the ids that have a marker, without waiting for open transactions. */
    public Set<String> find(List<String> ids) throws SQLException {
        return Set.copyOf(
                sql.column("SELECT txn_id FROM tallymq_txn WHERE state = 1 AND txn_id IN " + sql.ids(ids), ids));
    }

    /** Like {@link #find}, but COMMIT then waits until a failover cannot lose these markers. */
    public Set<String> findDurably(List<String> ids) throws SQLException {
        Set<String> found = find(ids);
        if (!found.isEmpty()) {
            replicateReads();
        }
        return found;
    }

    /** Fences the ids that have no marker, and returns for each id whether it has one. Waits for open transactions. */
    public Map<String, Boolean> fence(List<String> ids) throws SQLException {
        if (sql.run(fences(ids)).changed() == 0) {
            replicateReads();
        }
        String query = "SELECT txn_id, state FROM tallymq_txn WHERE txn_id IN " + sql.ids(ids);
        return sql.rows(query, ids).stream()
                .collect(Collectors.toMap(row -> row.text(0), row -> row.number(1) == MARKER));
    }

    public void delete(int state, List<String> ids) throws SQLException {
        if (!ids.isEmpty()) {
            sql.deleteByKey("tallymq_txn", "state = ? AND txn_id IN " + sql.ids(ids), state, ids);
        }
    }

    /** Returns the next page of ids whose age is in a range. */
    public List<String> page(int state, String after, Duration ageMin, Duration ageMax) throws SQLException {
        long nowMs = sql.clockMs();
        String query = "SELECT txn_id FROM tallymq_txn WHERE state = ? AND txn_id > " + sql.id()
                + " AND created_ms BETWEEN ? AND ? ORDER BY txn_id LIMIT " + Sql.IDS_MAX;
        return sql.column(query, state, after, nowMs - ageMax.toMillis(), nowMs - ageMin.toMillis());
    }

    private Command fences(List<String> ids) {
        // Sorted, so that concurrent inserts of overlapping ids cannot deadlock.
        List<String> sorted = ids.stream().sorted().toList();
        return sql.insertion(
                TableKey.MARKERS, COLUMNS + "VALUES " + Sql.repeat("(?, 2, " + sql.clock() + ")", ids.size()), sorted);
    }

    private void replicateReads() throws SQLException {
        List<String> unused = List.of(Sql.randomId());
        sql.replicateReads(fences(unused), () -> delete(FENCE, unused));
    }
}

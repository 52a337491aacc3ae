package tallymq.internal.tables;

import java.sql.SQLException;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Transaction;

/**
 * Records a failed publish in its own transaction. So the database decides whether a rollback to a savepoint has undone
 * the failure, also if JDBC or SQL has set that savepoint, of which the library hears nothing.
 */
public final class FailureRecord implements Transaction.Failures {
    private final Sql sql;

    /** MySQL's variables outlast a rollback, so there the record is a fence of an unused id. It never commits. */
    private @Nullable Fence fence;

    private record Fence(String database, String id) {}

    public FailureRecord(Sql sql) {
        this.sql = sql;
    }

    @Override
    public void add() throws SQLException {
        if (sql.connection().getAutoCommit()) {
            throw new SQLException("The connection has no transaction.");
        }
        if (sql.isPostgres()) {
            addOnPostgres();
            return;
        }
        if (fence == null) {
            fence = new Fence(sql.selectedDatabase(), Sql.randomId());
        }
        if (!hasAny()) {
            String row = " (txn_id, state, created_ms) VALUES (?, ?, " + sql.clock() + ")";
            sql.update("INSERT INTO " + tableOf(fence) + row, fence.id(), Markers.FENCE);
        }
    }

    @Override
    public boolean hasAny() throws SQLException {
        if (sql.isPostgres()) {
            return sql.row("SELECT current_setting('tallymq.failed', true)")
                    .text(0)
                    .equals("1");
        }
        return fence != null && sql.exists("SELECT 1 FROM " + tableOf(fence) + " WHERE txn_id = ?", fence.id());
    }

    private void addOnPostgres() throws SQLException {
        try {
            sql.execute("SET LOCAL tallymq.failed = '1'");
        } catch (SQLException error) {
            // An aborted transaction is a record too: only a rollback to an earlier savepoint lets it go on.
            if (!SqlErrors.isAborted(error)) {
                throw error;
            }
        }
    }

    /** The application may have selected another database since the failure. */
    private String tableOf(Fence recorded) throws SQLException {
        return sql.qualifierOf(recorded.database()) + "tallymq_txn";
    }
}

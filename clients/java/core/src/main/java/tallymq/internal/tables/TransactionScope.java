package tallymq.internal.tables;

import java.sql.Connection;
import java.sql.SQLException;

/** A transaction for try-with-resources: it rolls back unless it has committed, and then restores auto-commit. */
public final class TransactionScope implements AutoCloseable {
    private final Connection connection;
    private final boolean autoCommit;
    private boolean committed;

    public TransactionScope(Connection connection) throws SQLException {
        this.connection = connection;
        this.autoCommit = connection.getAutoCommit();
        if (autoCommit) {
            connection.setAutoCommit(false);
        } else {
            // The pool's test query or initial SQL may have begun a transaction, with its isolation and snapshot.
            connection.commit();
        }
    }

    public void commit() throws SQLException {
        connection.commit();
        committed = true;
    }

    @Override
    public void close() throws SQLException {
        if (!committed) {
            connection.rollback();
        }
        connection.setAutoCommit(autoCommit);
    }
}

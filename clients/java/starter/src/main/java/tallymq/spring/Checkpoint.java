package tallymq.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.List;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.internal.common.Transaction;

/** A savepoint that also takes back entities and publishes. Spring's own savepoints do not work under Hibernate. */
final class Checkpoint {
    private final PlatformTransactionManager manager;
    private final TransactionStatus status;
    private final Connection connection;
    private final Savepoint savepoint;
    private final Runnable restoreDerivations;
    private final List<TransactionSynchronization> callbacks;

    Checkpoint(
            PlatformTransactionManager manager,
            TransactionStatus status,
            Transaction transaction,
            Connection connection)
            throws SQLException {
        this.manager = manager;
        this.status = status;
        this.connection = connection;
        if (Managers.isJpa(manager)) {
            status.flush();
        }
        savepoint = connection.setSavepoint();
        restoreDerivations = transaction.saveDerivations();
        callbacks = TransactionSynchronizationManager.getSynchronizations();
        callbacks.forEach(callback -> callback.savepoint(savepoint));
    }

    /** Returns false if only a whole rollback can undo the work. A new callback, as for an event, cannot be removed. */
    boolean restore() throws SQLException {
        if (status.isRollbackOnly()
                || !TransactionSynchronizationManager.getSynchronizations().equals(callbacks)) {
            return false;
        }
        callbacks.forEach(callback -> callback.savepointRollback(savepoint));
        connection.rollback(savepoint);
        restoreDerivations.run();
        if (Managers.isJpa(manager)) {
            Jpa.current(manager).orElseThrow().clear();
        }
        return true;
    }
}

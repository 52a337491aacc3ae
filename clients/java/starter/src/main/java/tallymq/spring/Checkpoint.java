package tallymq.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.List;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.TallyException;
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

    /** Throws a TallyException if only a whole rollback can undo the work. Spring cannot remove a callback. */
    void restore() throws SQLException {
        if (status.isRollbackOnly()) {
            throw new TallyException("The transaction is marked rollback-only, as by a failed @Transactional method.");
        }
        if (!TransactionSynchronizationManager.getSynchronizations().equals(callbacks)) {
            throw new TallyException("The transaction has a new callback, as from a transactional event or MyBatis.");
        }
        callbacks.forEach(callback -> callback.savepointRollback(savepoint));
        connection.rollback(savepoint);
        restoreDerivations.run();
        if (Managers.isJpa(manager)) {
            Jpa.current(manager).orElseThrow().clear();
        }
    }
}

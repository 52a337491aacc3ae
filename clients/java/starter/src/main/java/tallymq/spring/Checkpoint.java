package tallymq.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.List;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.TallyException;
import tallymq.internal.common.Transaction;

/** A savepoint that also takes back entities, publishes and callbacks. Spring's own do not work under Hibernate. */
final class Checkpoint {
    private final TransactionStatus status;
    private final Connection connection;
    private final Savepoint savepoint;
    private final Runnable restoreDerivations;
    private final Runnable restoreEntities;
    private final List<TransactionSynchronization> callbacks;

    Checkpoint(
            PlatformTransactionManager manager,
            TransactionStatus status,
            Transaction transaction,
            Connection connection)
            throws SQLException {
        this.status = status;
        this.connection = connection;
        if (Managers.isJpa(manager)) {
            status.flush();
            restoreEntities = Jpa.saveEntities(manager);
        } else {
            restoreEntities = () -> {};
        }
        MyBatis.flush();
        savepoint = connection.setSavepoint();
        restoreDerivations = transaction.saveDerivations();
        callbacks = TransactionSynchronizationManager.getSynchronizations();
        callbacks.forEach(callback -> callback.savepoint(savepoint));
    }

    /**
     * Undoes the work, and returns the callbacks that it had registered. The caller must tell those of the rollback.
     *
     * @throws TallyException if only a whole rollback can undo the work
     */
    List<TransactionSynchronization> restore() throws SQLException {
        if (status.isRollbackOnly()) {
            throw new TallyException("The transaction is marked rollback-only, as by a failed @Transactional method.");
        }
        // For newer callbacks, such as transactional events, this is the rollback of their whole transaction.
        List<TransactionSynchronization> newer = removeNewerCallbacks();
        newer.forEach(TransactionSynchronization::beforeCompletion);
        callbacks.forEach(callback -> callback.savepointRollback(savepoint));
        connection.rollback(savepoint);
        restoreDerivations.run();
        restoreEntities.run();
        MyBatis.clear();
        return newer;
    }

    /** Spring can only remove all callbacks, so the older ones are registered again. */
    private List<TransactionSynchronization> removeNewerCallbacks() {
        var newer = new ArrayList<>(TransactionSynchronizationManager.getSynchronizations());
        newer.removeAll(callbacks);
        TransactionSynchronizationManager.clearSynchronization();
        TransactionSynchronizationManager.initSynchronization();
        callbacks.forEach(TransactionSynchronizationManager::registerSynchronization);
        return newer;
    }
}

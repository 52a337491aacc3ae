package tallymq.spring;

import java.sql.SQLException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import tallymq.internal.common.Transaction;
import tallymq.internal.tables.SqlErrors;

/** A listener's last synchronization. If it gets no {@code beforeCommit}, the listener or a callback has failed. */
final class RollbackWatch implements TransactionSynchronization {
    private final PlatformTransactionManager manager;
    private final Transaction transaction;
    private boolean isDecided;

    RollbackWatch(PlatformTransactionManager manager, Transaction transaction) {
        this.manager = manager;
        this.transaction = transaction;
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        isDecided = true;
    }

    @Override
    public void beforeCompletion() {
        if (!isDecided) {
            isDecided = true;
            transaction.beforeRollback();
        }
    }

    /** Spring leaves the transaction open if a {@code beforeCommit} throws a TransactionException. */
    @Override
    public void afterCompletion(int status) {
        if (isDecided || status != STATUS_UNKNOWN) {
            return;
        }
        transaction.beforeRollback();
        if (Managers.isJpa(manager)) {
            Jpa.current(manager).ifPresent(entities -> entities.getTransaction().rollback());
            return;
        }
        try {
            transaction.connection().rollback();
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }
}

package tallymq.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.core.PriorityOrdered;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.TallyException;
import tallymq.internal.common.Refusals;
import tallymq.internal.common.Transaction;
import tallymq.internal.tables.SqlErrors;

/** One Spring transaction. As a synchronization, it is suspended and resumed with that transaction. */
final class OpenTransaction implements TransactionSynchronization, PriorityOrdered {
    /** The packages from which a JPA provider calls entity listeners. */
    private static final List<String> PROVIDER_PACKAGES = List.of(
            "org.hibernate.action.",
            "org.hibernate.engine.",
            "org.hibernate.event.",
            "org.hibernate.jpa.event.",
            "org.eclipse.persistence.internal.");

    private static final String OTHER_DATA_SOURCE = "The transaction has no connection of TallyMQ's data source, so "
            + "the message is not sent. See tallymq.transaction-manager.";

    private final PlatformTransactionManager manager;
    private final TransactionStatus status;
    private final List<Object> savepointsAfterFailure = new ArrayList<>();
    private @Nullable Transaction transaction;
    private @Nullable TallyException refusal;
    private boolean isListener;
    private boolean isCommitting;
    private boolean hasCommitted;

    OpenTransaction(PlatformTransactionManager manager, TransactionStatus status) {
        this.manager = manager;
        this.status = status;
    }

    static <T> Optional<T> find(Class<T> type) {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) {
            return Optional.empty();
        }
        return TransactionSynchronizationManager.getSynchronizations().stream()
                .filter(type::isInstance)
                .map(type::cast)
                .findFirst();
    }

    static OpenTransaction current() {
        OpenTransaction open = find(OpenTransaction.class)
                .orElseThrow(() -> logged("This thread has no open transaction, so the message is not sent. "
                        + "Earlier changes may have committed without it. "
                        + "Publish inside a @Transactional method that is called from another bean. "
                        + "A @TransactionalEventListener needs the phase BEFORE_COMMIT."));
        if (open.hasCommitted) {
            throw logged("The transaction has committed already, so the message is not sent. "
                    + "Publish before the commit, or in a new transaction with REQUIRES_NEW.");
        }
        return open;
    }

    /** Returns the error for a refused publish, and rules out the commit of this thread's transaction, if any. */
    static TallyException refuse(String text) {
        return find(OpenTransaction.class).map(open -> open.ruleOutCommit(text)).orElseGet(() -> logged(text));
    }

    /** Returns the error for a refused call. The transaction cannot commit, because the caller may catch that error. */
    TallyException ruleOutCommit(String text) {
        TallyException error = logged(text);
        if (refusal == null) {
            refusal = error;
        }
        return error;
    }

    private static TallyException logged(String text) {
        return Refusals.logged(new TallyException(text));
    }

    /** Returns the library's view of the transaction, which must run on this pool. */
    Transaction on(DataSource pool) {
        if (!Managers.poolOf(manager).equals(pool)
                || !(TransactionSynchronizationManager.getResource(pool) instanceof ConnectionHolder holder)) {
            throw ruleOutCommit(OTHER_DATA_SOURCE);
        }
        if (transaction == null) {
            transaction = new Transaction(holder.getConnection());
        }
        return transaction;
    }

    /** Like {@link #on}, for the transaction that holds an inbox row. */
    Transaction forListener(DataSource pool) {
        isListener = true;
        Transaction own = on(pool);
        own.setCommitInDoubt(Managers.isJpa(manager) || Managers.hasOtherListeners(manager));
        return own;
    }

    /** Sets a savepoint, to which the listener can return before it is called again. */
    Checkpoint checkpoint() throws SQLException {
        DataSource pool = Managers.poolOf(manager);
        return new Checkpoint(manager, status, on(pool), DataSourceUtils.getConnection(pool));
    }

    /** Writes the pending changes of entities, because a key's order needs the row's lock before the prepare. */
    private void beforePublish() {
        if (status.isReadOnly()) {
            throw logged("The transaction is read-only, so the message is not sent.");
        }
        if (Managers.isJpa(manager) && !isInEntityListener()) {
            status.flush();
        }
    }

    /** Runs just before the commit of this transaction, or of a savepoint in it. */
    void confirm(TransactionExecution committing) {
        if (!committing.equals(status)) {
            return;
        }
        beforeCommit(() -> {
            boolean isJpaListener = isListener && Managers.isJpa(manager);
            if (isJpaListener) {
                flushBeforeLastCheck();
            }
            isCommitting = true;
            if (refusal != null) {
                throw Refusals.ofCommit(refusal);
            }
            if (transaction != null && !(isJpaListener && confirmsInProvider(transaction))) {
                transaction.confirm();
            }
        });
    }

    /** With nothing between the check and COMMIT, no second transaction has to look for the inbox row. */
    private boolean confirmsInProvider(Transaction own) {
        Runnable lastCheck = () -> {
            beforeCommit(own::confirm);
            own.setCommitInDoubt(false);
        };
        return !Managers.hasOtherListeners(manager) && Jpa.runLast(manager, lastCheck);
    }

    /** Runs a step whose failure makes the caller roll back. */
    private void beforeCommit(Runnable step) {
        try {
            step.run();
        } catch (RuntimeException | Error error) {
            if (transaction != null) {
                transaction.beforeRollback();
            }
            throw error;
        }
    }

    /** The commit's own flush follows the inbox's last check, which would miss an error caught in that flush. */
    private void flushBeforeLastCheck() {
        try {
            status.flush();
        } catch (TransactionException error) {
            // Spring would not roll back for this type.
            throw new TallyException("The transaction rolls back, because its last flush has failed.", error);
        }
    }

    /** Runs a publish on a pool. If the publish fails, the transaction cannot commit. */
    void publish(DataSource pool, Consumer<Transaction> publish) {
        Transaction own = on(pool);
        try {
            own.publishing(() -> {
                beforePublish();
                publish.accept(own);
            });
        } catch (RuntimeException | Error error) {
            if (isCommitting) {
                preventCommit(own.connection(), error);
            }
            if (error instanceof TallyException && SqlErrors.isConflict(error)) {
                // As from the application's own statements, so that its retry policy applies.
                throw new CannotAcquireLockException("The publish has met a concurrent transaction.", error);
            }
            throw error;
        }
    }

    /** An entity listener in the commit's own flush may catch the error, and no callback follows that flush. */
    private static void preventCommit(Connection connection, Throwable cause) {
        try {
            connection.abort(Runnable::run);
        } catch (SQLException error) {
            cause.addSuppressed(error);
        }
    }

    @Override
    public void savepoint(Object savepoint) {
        if (transaction != null && transaction.failedPublish() != null) {
            savepointsAfterFailure.add(savepoint);
        }
    }

    @Override
    public void savepointRollback(Object savepoint) {
        if (transaction != null && !savepointsAfterFailure.contains(savepoint)) {
            transaction.forgetFailedPublish();
        }
    }

    @Override
    public void afterCommit() {
        hasCommitted = true;
        if (transaction != null) {
            transaction.noteCommitted();
        }
    }

    /** Ignores the reported status, which can be wrong in both directions. */
    @Override
    public void afterCompletion(int reportedStatus) {
        if (transaction != null) {
            transaction.end();
        }
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    /** A flush is not reentrant, and JPA has no call that tells whether one is running. */
    private static boolean isInEntityListener() {
        return StackWalker.getInstance()
                .walk(frames -> frames.anyMatch(
                        frame -> PROVIDER_PACKAGES.stream().anyMatch(frame.getClassName()::startsWith)));
    }
}

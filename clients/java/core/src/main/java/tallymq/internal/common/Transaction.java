package tallymq.internal.common;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.jspecify.annotations.Nullable;
import tallymq.Message;
import tallymq.TallyException;

/**
 * What the library knows about a transaction of the application. Only the transaction's thread uses it. The owner of
 * the transaction calls {@link #confirm} just before COMMIT, and {@link #end} before it returns the connection.
 */
public final class Transaction {
    private final Connection connection;
    private final Queue<Runnable> finalCallbacks = new ConcurrentLinkedQueue<>();
    private final Queue<Runnable> endCallbacks = new ConcurrentLinkedQueue<>();
    private final Map<List<String>, Integer> countsByTopicAndTag = new HashMap<>();
    private Runnable failureCallback = () -> {};
    private String cause = "";
    private @Nullable Work<SQLException> lastStep;
    private @Nullable Throwable failedPublish;
    private @Nullable TallyException refusal;
    private @Nullable Failures failures;
    /** Whether {@link #failures} lacks a failed publish, and so cannot tell whether that has been undone. */
    private boolean hasUnrecordedFailure;

    private boolean isCommitInDoubt;
    private boolean hasCommitReturned;

    public interface Work<E extends Exception> {
        void run(Transaction transaction) throws E, SQLException;
    }

    /** The failed publishes, as the database knows them. A rollback to a savepoint takes the later ones back. */
    public interface Failures {
        void add() throws SQLException;

        boolean hasAny() throws SQLException;
    }

    public Transaction(Connection connection) {
        this.connection = connection;
    }

    public Connection connection() {
        return connection;
    }

    /** Records which message this transaction handles. */
    public void setCause(String cause) {
        this.cause = cause;
    }

    /** Returns the {@code derived_from} of a handler's next message, or an empty string outside a handler. */
    public String nextDerivation(Message message) {
        if (cause.isEmpty()) {
            return "";
        }
        return cause + ":" + countsByTopicAndTag.merge(List.of(message.topic(), message.tag()), 1, Integer::sum);
    }

    /** Returns a task that takes the numbers of {@link #nextDerivation} back to this point. */
    public Runnable saveDerivations() {
        var saved = Map.copyOf(countsByTopicAndTag);
        return () -> {
            countsByTopicAndTag.clear();
            countsByTopicAndTag.putAll(saved);
        };
    }

    /** Sets where failed publishes are recorded, unless that is set already. */
    public void recordFailuresIn(Failures record) {
        if (failures == null) {
            failures = record;
        }
    }

    /** Runs a publish. Its failure rules out the commit, because the application may catch the exception. */
    public void publishing(Runnable publish) {
        try {
            publish.run();
        } catch (RuntimeException | Error error) {
            if (failedPublish == null) {
                failedPublish = error;
            }
            hasUnrecordedFailure |= !recordFailure();
            throw error;
        }
    }

    private boolean recordFailure() {
        if (failures == null) {
            return false;
        }
        try {
            failures.add();
            return true;
        } catch (SQLException | RuntimeException unusableConnection) {
            return false;
        }
    }

    private boolean areFailuresUndone() {
        try {
            return !hasUnrecordedFailure && failures != null && !failures.hasAny();
        } catch (SQLException abortedOrLost) {
            return false;
        }
    }

    public @Nullable Throwable failedPublish() {
        return failedPublish;
    }

    /** Allows the commit again, after a rollback to a savepoint from before the failed publish. */
    public void forgetFailedPublish() {
        failedPublish = null;
        hasUnrecordedFailure = false;
    }

    /** Notes a refused call. Unlike a failed publish, it is a mistake in the program, which no savepoint undoes. */
    public void ruleOutCommit(TallyException refused) {
        if (refusal == null) {
            refusal = refused;
        }
    }

    /** Sets the step that verifies the transaction before COMMIT, unless there is one already. */
    public void verifyBy(Work<SQLException> step) {
        if (lastStep == null) {
            lastStep = step;
        }
    }

    public void whenFailing(Runnable callback) {
        failureCallback = callback;
    }

    /** The owner calls this before it rolls back, unless {@link #confirm} has succeeded. */
    public void beforeRollback() {
        failureCallback.run();
    }

    /** Runs a callback as soon as the outcome cannot change, which may be before {@link #end}. */
    public void whenFinal(Runnable callback) {
        finalCallbacks.add(callback);
    }

    /** The owner calls this after a successful COMMIT. The application's code may flush before {@link #end}. */
    public void noteCommitted() {
        hasCommitReturned = true;
        runAll(finalCallbacks);
    }

    public boolean hasCommitReturned() {
        return hasCommitReturned;
    }

    public void whenEnded(Runnable callback) {
        endCallbacks.add(callback);
    }

    /** Throws a TallyException unless the transaction may commit. */
    public void confirm() {
        if (refusal != null) {
            throw Refusals.ofCommit(refusal);
        }
        if (failedPublish != null && !areFailuresUndone()) {
            throw new TallyException(
                    "The transaction rolls back, because a publish in it has failed. "
                            + "To go on after such a failure, roll back to a savepoint from before it.",
                    failedPublish);
        }
        try {
            if (lastStep != null) {
                lastStep.run(this);
            }
        } catch (SQLException error) {
            throw new TallyException(
                    "The transaction had failed or ended before its commit. Let SQL errors propagate, "
                            + "and do not commit or roll back inside the transaction.",
                    error);
        }
    }

    /** Records whether COMMIT may silently store nothing, because {@link #confirm} was not the last step before it. */
    public void setCommitInDoubt(boolean isCommitInDoubt) {
        this.isCommitInDoubt = isCommitInDoubt;
    }

    public boolean isCommitInDoubt() {
        return isCommitInDoubt;
    }

    /** Runs each callback once. Another thread may call this too, once it has closed the connection. */
    public void end() {
        runAll(endCallbacks);
        runAll(finalCallbacks);
    }

    private static void runAll(Queue<Runnable> callbacks) {
        Runnable callback;
        while ((callback = callbacks.poll()) != null) {
            callback.run();
        }
    }
}

package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Transaction;

/** How far one call of a handler, or of its interceptors, has come. Another thread can abort it. */
final class Attempt {
    enum Stage {
        RECORDING,
        HANDLING,
        RETURNED,
        COMMITTING
    }

    enum Abort {
        NONE,
        TIMEOUT,
        SHUTDOWN
    }

    volatile Stage stage = Stage.RECORDING;
    volatile boolean hasLostConnection;
    /** Whether the server was read-only when the attempt failed. */
    boolean isDemoted;

    @Nullable
    HandlerConnection connection;

    /** The inbox's verdict just before COMMIT, which reaches the caller inside a framework's exceptions. */
    @Nullable
    RuntimeException refusal;

    private final Thread thread = Thread.currentThread();
    private final Received message;
    private final Deadline slowAt;
    private final long beganNanos = System.nanoTime();
    private @Nullable Transaction transaction;
    private boolean hasEnded;
    private Abort abort = Abort.NONE;

    Attempt(Received message, Duration slowAfter) {
        this.message = message;
        this.slowAt = Deadline.after(slowAfter);
    }

    Duration age() {
        return Duration.ofNanos(System.nanoTime() - beganNanos);
    }

    boolean hasSameDelivery(Attempt other) {
        return message.raw().getReceipt().equals(other.message.raw().getReceipt());
    }

    boolean isSlow() {
        return slowAt.hasPassed();
    }

    synchronized void begin(Transaction begun) throws SQLException {
        if (abort != Abort.NONE) {
            throw new SQLException("The attempt was aborted while it waited for a connection.");
        }
        transaction = begun;
        begun.whenEnded(this::end);
    }

    /** After this, the connection and the thread may do other work. */
    synchronized void end() {
        hasEnded = true;
    }

    /** Closes the connection, which rules out a late commit and frees the locks, and interrupts the handler. */
    synchronized void abort(Abort reason) {
        if (hasEnded) {
            return;
        }
        abort = reason;
        try {
            if (transaction != null) {
                transaction.connection().abort(Runnable::run);
            }
        } catch (SQLException error) {
            Problems.LOG.log(Level.WARNING, "The connection of an aborted handler could not be closed.", error);
        }
        thread.interrupt();
    }

    /** Frees the pool's slot and the half messages of an aborted handler. Returns false if it has done that itself. */
    synchronized boolean abandon() {
        if (hasEnded) {
            return false;
        }
        hasEnded = true;
        if (transaction != null) {
            try {
                transaction.connection().close();
            } catch (SQLException | RuntimeException _) {
                // The pool cannot reset an aborted connection, and discards it.
            }
            transaction.end();
        }
        return true;
    }

    /**
     * Notes a connection that has broken at a stage after the handler. The error may not show that: a pool's error for
     * a broken connection has no SQLSTATE, and Spring replaces the error of a commit by that of its rollback.
     */
    synchronized void noteIfClosed(Stage expected) {
        try {
            if (stage == expected
                    && transaction != null
                    && transaction.connection().isClosed()) {
                hasLostConnection = true;
            }
        } catch (SQLException _) {
            hasLostConnection = true;
        }
    }

    synchronized Abort abortReason() {
        return abort;
    }

    synchronized boolean isCommitInDoubt() {
        return stage != Stage.RECORDING && transaction != null && transaction.isCommitInDoubt();
    }

    /** Returns whether a publish failed for an outage of the broker, whatever the handler made of the exception. */
    synchronized boolean hasMissedBroker() {
        return transaction != null
                && transaction.failedPublish() instanceof TallyException error
                && error.isRetryable();
    }

    @Override
    public String toString() {
        return message + ", on the thread " + thread.getName();
    }
}

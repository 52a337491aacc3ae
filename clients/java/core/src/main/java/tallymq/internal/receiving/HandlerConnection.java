package tallymq.internal.receiving;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Refusals;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;

/** Watches how a handler's transaction ends, because what follows a rollback would commit without the inbox row. */
final class HandlerConnection {
    private static final String INVALID_TRANSACTION_TERMINATION = "2D000";
    private static final Set<String> ALWAYS_ALLOWED =
            Set.of("cancel", "close", "isClosed", "equals", "hashCode", "toString");

    /** Refuses to commit, and is read-only after a rollback. */
    final Connection view;

    private final Sql sql;
    private final Thread owner = Thread.currentThread();
    /** Each call holds the read lock, so that none slips in between the rollback and the return to auto-commit. */
    private final ReadWriteLock calls = new ReentrantReadWriteLock();

    private boolean isEnding;
    private volatile boolean isClosed;
    private boolean hasRolledBack;
    private boolean hasLostMark;

    HandlerConnection(Sql sql) {
        this.sql = sql;
        view = (Connection) proxy(Connection.class, this::onConnection);
    }

    /** Fails unless the transaction still holds the inbox row. */
    void verify() throws SQLException {
        if (hasRolledBack) {
            throw new SQLException("The handler has gone on after a rollback or a deadlock.");
        }
        sql.verifyMark();
    }

    /** Waits for the calls of other threads, and refuses their later ones. The transaction's callbacks may go on. */
    void excludeOtherThreads() {
        calls.writeLock().lock();
        try {
            isEnding = true;
        } finally {
            calls.writeLock().unlock();
        }
    }

    /** Refuses all further use. Some pools leave statements open when they lend the connection again. */
    void close() {
        isClosed = true;
    }

    void beforeRollback() {
        excludeOtherThreads();
        hasLostMark |= sql.hasLostMark();
    }

    /** Returns whether a failed attempt's transaction had ended unseen, as by SQL or in Hibernate's doWork. */
    boolean hasEndedUnseen() {
        return hasLostMark;
    }

    /** Returns whether this failure alone would have ended the transaction unseen. */
    boolean isEndExplainedBy(Throwable failure) {
        return !hasRolledBack && SqlErrors.isRollbackByMySql(failure);
    }

    private void rollBack() throws SQLException {
        hasRolledBack = true;
        sql.restartReadOnly();
    }

    private @Nullable Object onConnection(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("commit") || (name.equals("setAutoCommit") && (boolean) arguments[0])) {
            throw Refusals.logged(new SQLException(
                    "A handler cannot commit or turn on auto-commit, so this call has committed nothing. "
                            + "Return to commit the work with its inbox row, or throw to roll back.",
                    INVALID_TRANSACTION_TERMINATION));
        }
        if (name.equals("close")) {
            return null; // The transaction's owner returns the connection to the pool.
        }
        if (name.equals("rollback") && method.getParameterCount() == 0) {
            hasLostMark |= sql.hasLostMark();
            rollBack();
            return null;
        }
        Object result = forwardTo(sql.connection()).invoke(proxy, method, arguments);
        return result instanceof Statement ? proxy(method.getReturnType(), forwardTo(result)) : result;
    }

    @SuppressWarnings("ReferenceEquality") // This is the proxy's own equals.
    private InvocationHandler forwardTo(Object target) {
        return (proxy, method, arguments) -> {
            try {
                return switch (method.getName()) {
                    case "equals" -> proxy == arguments[0];
                    case "getConnection" -> view;
                    default -> method.invoke(target, arguments);
                };
            } catch (InvocationTargetException wrapper) {
                if (SqlErrors.isRollbackByMySql(wrapper)) {
                    rollBack(); // MySQL has rolled back, and would begin a writable transaction.
                }
                throw wrapper.getTargetException();
            }
        };
    }

    private Object proxy(Class<?> type, InvocationHandler handler) {
        return Proxy.newProxyInstance(
                HandlerConnection.class.getClassLoader(), new Class<?>[] {type}, whileOpen(handler));
    }

    private InvocationHandler whileOpen(InvocationHandler handler) {
        return (proxy, method, arguments) -> {
            if (ALWAYS_ALLOWED.contains(method.getName())) {
                return handler.invoke(proxy, method, arguments);
            }
            calls.readLock().lock();
            try {
                if (isClosed || (isEnding && !Thread.currentThread().equals(owner))) {
                    throw Refusals.logged(new SQLException(
                            "The handler's attempt has ended, so this call on its connection has not run. "
                                    + "Finish all database work before the handler returns."));
                }
                return handler.invoke(proxy, method, arguments);
            } finally {
                calls.readLock().unlock();
            }
        };
    }
}

package tallymq.internal.receiving;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.jspecify.annotations.Nullable;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;

/** Watches how a handler's transaction ends, because what follows a rollback would commit without the inbox row. */
final class HandlerConnection {
    private static final String INVALID_TRANSACTION_TERMINATION = "2D000";

    /** Refuses to commit, and is read-only after a rollback. */
    final Connection view;

    private final Sql sql;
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

    void beforeRollback() {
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
            throw new SQLException(
                    "A handler cannot commit or turn on auto-commit, so this call has committed nothing. "
                            + "Return to commit the work with its inbox row, or throw to roll back.",
                    INVALID_TRANSACTION_TERMINATION);
        }
        if (name.equals("close")) {
            return null; // The transaction's owner returns the connection to the pool.
        }
        if (name.equals("rollback") && method.getParameterCount() == 0) {
            beforeRollback();
            rollBack();
            return null;
        }
        Object result = forwardTo(sql.connection()).invoke(proxy, method, arguments);
        return result instanceof Statement ? proxy(method.getReturnType(), forwardTo(result)) : result;
    }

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

    private static Object proxy(Class<?> type, InvocationHandler handler) {
        return Proxy.newProxyInstance(HandlerConnection.class.getClassLoader(), new Class<?>[] {type}, handler);
    }
}

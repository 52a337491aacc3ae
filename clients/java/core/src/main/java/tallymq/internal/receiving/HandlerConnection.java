package tallymq.internal.receiving;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import org.jspecify.annotations.Nullable;

/** A handler's view of its connection, which refuses to commit. The inbox's last check makes a rollback harmless. */
final class HandlerConnection implements InvocationHandler {
    private static final String INVALID_TRANSACTION_TERMINATION = "2D000";

    private final Connection target;

    private HandlerConnection(Connection target) {
        this.target = target;
    }

    static Connection of(Connection target) {
        return (Connection) Proxy.newProxyInstance(
                HandlerConnection.class.getClassLoader(),
                new Class<?>[] {Connection.class},
                new HandlerConnection(target));
    }

    @Override
    public @Nullable Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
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
        if (name.equals("equals")) {
            return proxy == arguments[0];
        }
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException wrapper) {
            throw wrapper.getTargetException();
        }
    }
}

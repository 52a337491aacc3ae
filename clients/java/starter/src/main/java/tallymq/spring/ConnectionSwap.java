package tallymq.spring;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.Objects;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/** Makes Spring hand out another view of a transaction's connection, until the manager completes the transaction. */
record ConnectionSwap(ConnectionHolder holder, Connection original) implements TransactionSynchronization {
    /** The setter is protected. A second holder would not share the manager's rollback-only flag and timeout. */
    private static final Method SETTER = Objects.requireNonNull(
            ReflectionUtils.findMethod(ConnectionHolder.class, "setConnection", Connection.class));

    static {
        ReflectionUtils.makeAccessible(SETTER);
    }

    static void install(DataSource pool, Connection view) {
        var holder = (ConnectionHolder) Objects.requireNonNull(TransactionSynchronizationManager.getResource(pool));
        TransactionSynchronizationManager.registerSynchronization(new ConnectionSwap(holder, holder.getConnection()));
        ReflectionUtils.invokeMethod(SETTER, holder, view);
    }

    @Override
    public void beforeCompletion() {
        ReflectionUtils.invokeMethod(SETTER, holder, original);
    }

    /** Spring skips {@code beforeCompletion} if a {@code beforeCommit} throws a TransactionException. */
    @Override
    public void afterCompletion(int status) {
        beforeCompletion();
    }
}

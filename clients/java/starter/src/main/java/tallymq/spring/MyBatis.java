package tallymq.spring;

import java.util.function.Consumer;
import org.mybatis.spring.SqlSessionHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** Keeps the transaction's sessions of MyBatis, which is optional and ignores savepoints, in step with one. */
final class MyBatis {
    private static final boolean IS_PRESENT =
            ClassUtils.isPresent("org.mybatis.spring.SqlSessionHolder", MyBatis.class.getClassLoader());

    private MyBatis() {}

    /** Runs the batched statements. */
    static void flush() {
        if (IS_PRESENT) {
            forEachSession(holder -> holder.getSqlSession().flushStatements());
        }
    }

    /** Drops the batched statements and the cached results. Under Spring, this rollback leaves the connection alone. */
    static void clear() {
        if (IS_PRESENT) {
            forEachSession(holder -> holder.getSqlSession().rollback());
        }
    }

    private static void forEachSession(Consumer<SqlSessionHolder> action) {
        TransactionSynchronizationManager.getResourceMap().values().stream()
                .filter(SqlSessionHolder.class::isInstance)
                .map(SqlSessionHolder.class::cast)
                .forEach(action);
    }
}

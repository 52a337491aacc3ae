package tallymq.spring;

import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.config.NamedBeanHolder;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.util.ClassUtils;
import tallymq.TallyException;

/** Finds and uses the application's transaction manager. */
final class Managers {
    private static final boolean HAS_JPA =
            ClassUtils.isPresent("org.springframework.orm.jpa.JpaTransactionManager", null)
                    && ClassUtils.isPresent("jakarta.persistence.EntityManager", null);

    interface Work {
        void run() throws Exception;
    }

    private Managers() {}

    /** Returns the named manager, or else the only or primary one. Fails if that manager is not supported. */
    static NamedBeanHolder<PlatformTransactionManager> find(ApplicationContext context, @Nullable String name) {
        String[] names = BeanFactoryUtils.beanNamesForTypeIncludingAncestors(context, TransactionManager.class);
        if (name == null && context.getBeanProvider(TransactionManager.class).getIfUnique() == null) {
            throw new TallyException("TallyMQ needs one transaction manager, but found " + List.of(names)
                    + ". Configure a data source, or choose one with tallymq.transaction-manager. "
                    + "A test can set tallymq.mode=test.");
        }
        String chosen = name != null
                ? name
                : context.getAutowireCapableBeanFactory()
                        .resolveNamedBean(TransactionManager.class)
                        .getBeanName();
        TransactionManager manager = context.getBean(chosen, TransactionManager.class);
        poolOf(manager);
        return new NamedBeanHolder<>(chosen, (PlatformTransactionManager) manager);
    }

    static DataSource poolOf(TransactionManager manager) {
        DataSource pool = null;
        if (manager instanceof DataSourceTransactionManager jdbc) {
            pool = jdbc.getDataSource();
        } else if (isJpa(manager)) {
            pool = ((JpaTransactionManager) manager).getDataSource();
        }
        if (pool == null
                || ((AbstractPlatformTransactionManager) manager).getTransactionSynchronization()
                        == AbstractPlatformTransactionManager.SYNCHRONIZATION_NEVER) {
            throw new TallyException(
                    "TallyMQ does not support this " + manager.getClass().getName()
                            + ". It needs a JDBC or JPA transaction manager with a data source and with synchronization, "
                            + "not JTA or R2DBC.");
        }
        return pool;
    }

    static boolean isJpa(TransactionManager manager) {
        return HAS_JPA && manager instanceof JpaTransactionManager;
    }

    /** Returns whether a JPA provider's callbacks, or another execution listener, can follow the library's listener. */
    static boolean hasLateCallbacks(TransactionManager manager) {
        return isJpa(manager)
                || ((AbstractPlatformTransactionManager) manager)
                                .getTransactionExecutionListeners()
                                .size()
                        > 1;
    }

    /** Unlike {@code @Transactional}, it also rolls back for a checked exception. */
    static void run(PlatformTransactionManager manager, TransactionDefinition definition, Work work) throws Exception {
        TransactionStatus status = manager.getTransaction(definition);
        try {
            work.run();
        } catch (Throwable error) {
            try {
                manager.rollback(status);
            } catch (RuntimeException lostConnection) {
                error.addSuppressed(lostConnection);
            }
            throw error;
        }
        manager.commit(status);
    }
}

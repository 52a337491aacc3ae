package tallymq.spring;

import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.config.NamedBeanHolder;
import org.springframework.context.ApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.util.ClassUtils;
import tallymq.TallyException;
import tallymq.internal.common.Causes;

/** Finds and uses the application's transaction manager. */
final class Managers {
    private static final boolean HAS_JPA =
            ClassUtils.isPresent("org.springframework.orm.jpa.JpaTransactionManager", null)
                    && ClassUtils.isPresent("jakarta.persistence.EntityManager", null);

    private static final String ROLLBACK_ONLY = "The listener has returned, but its transaction was marked "
            + "rollback-only, as when it catches an exception from a @Transactional method. Its changes and messages "
            + "have rolled back. To answer a refusal, add noRollbackFor to that method's @Transactional and throw "
            + "before it writes, or let the method return the refusal.";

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
                    + "A service without a database sets tallymq.mode=no-database. "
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

    /** Returns whether Hibernate asks the application for the tenant when a transaction begins. */
    static boolean resolvesTenants(TransactionManager manager) {
        return isJpa(manager) && Jpa.resolvesTenants(manager);
    }

    /** Returns whether the manager has an execution listener besides the library's, which may run after that one. */
    static boolean hasOtherListeners(TransactionManager manager) {
        return ((AbstractPlatformTransactionManager) manager)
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
        try {
            manager.commit(status);
        } catch (UnexpectedRollbackException error) {
            throw new UnexpectedRollbackException(ROLLBACK_ONLY, error);
        } catch (TransactionSystemException | DataAccessException error) {
            // JPA wraps the failure of the library's last check, which says more than its wrapper.
            throw Causes.of(error, TallyException.class).findFirst().orElseThrow(() -> error);
        }
    }
}

package tallymq.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.PersistenceException;
import jakarta.transaction.Synchronization;
import java.util.Objects;
import java.util.Optional;
import org.hibernate.Session;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** What the starter needs of JPA, which is optional. Each manager must have passed {@link Managers#isJpa}. */
final class Jpa {
    private static final boolean HAS_HIBERNATE =
            ClassUtils.isPresent("org.hibernate.Transaction", Jpa.class.getClassLoader());

    private Jpa() {}

    static EntityManagerFactory factoryOf(TransactionManager manager) {
        return Objects.requireNonNull(((JpaTransactionManager) manager).getEntityManagerFactory());
    }

    /** Asks Hibernate itself, because since version 7 it also finds a resolver bean that no property names. */
    static boolean resolvesTenants(TransactionManager manager) {
        if (!HAS_HIBERNATE) {
            return false;
        }
        try {
            var factory = factoryOf(manager).unwrap(SessionFactoryImplementor.class);
            return factory.getCurrentTenantIdentifierResolver() != null;
        } catch (PersistenceException anotherProvider) {
            return false;
        }
    }

    /** Returns the entity manager of this thread's transaction. */
    static Optional<EntityManager> current(TransactionManager manager) {
        return TransactionSynchronizationManager.getResource(factoryOf(manager)) instanceof EntityManagerHolder holder
                ? Optional.of(holder.getEntityManager())
                : Optional.empty();
    }

    /** Returns false unless the provider will run the step just before COMMIT, and roll back if the step throws. */
    static boolean runLast(TransactionManager manager, Runnable step) {
        return HAS_HIBERNATE && LastInHibernate.register(current(manager).orElseThrow(), step);
    }

    /** Returns a task that takes the flushed entities back to this point, once their rows have been rolled back. */
    static Runnable saveEntities(TransactionManager manager) {
        EntityManager entities = current(manager).orElseThrow();
        if (HAS_HIBERNATE && entities.getDelegate() instanceof Session) {
            return new ManagedEntities(entities)::restore;
        }
        return entities::clear;
    }

    /** Hibernate calls its synchronizations in their order, after its last flush and all its other callbacks. */
    private record LastInHibernate(Runnable step) implements Synchronization {
        static boolean register(EntityManager entities, Runnable step) {
            if (entities.getTransaction() instanceof org.hibernate.Transaction transaction) {
                transaction.registerSynchronization(new LastInHibernate(step));
                return true;
            }
            return false;
        }

        @Override
        public void beforeCompletion() {
            step.run();
        }

        @Override
        public void afterCompletion(int status) {}
    }
}

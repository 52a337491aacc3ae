package tallymq.spring;

import java.lang.System.Logger.Level;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import tallymq.internal.common.Problems;

/**
 * Warns of set-ups that choose a tenant or a database for each thread, where a listener's rows may go astray. They are
 * not refused, because a data source that only routes reads to a replica looks the same.
 */
record Tenancy(ApplicationContext context, PlatformTransactionManager manager) {
    private static final String CHOSEN_TOO_LATE = "A listener's transaction begins before its method, so a tenant or "
            + "database that the method chooses is ignored, and the rows go to the default one. "
            + "Choose it in a ListenerInterceptor bean.";
    private static final String PRUNED_IN_PART = "With a routing data source, tallymq.keep-inbox prunes only the "
            + "default database, and a replay of its pruned messages may be applied again. "
            + "Leave keep-inbox out if listeners write to several databases.";
    private static final String OUTSIDE_THE_INBOX = "TallyMQ's transaction manager does not use the routing data "
            + "source. What a listener writes through that commits without the inbox row, and may repeat. "
            + "Name the routing data source's manager in tallymq.transaction-manager.";

    void warn(boolean hasInterceptors, boolean prunesInbox) {
        boolean isRouted = isRouting(Managers.poolOf(manager));
        if (!hasInterceptors && (isRouted || Managers.resolvesTenants(manager))) {
            Problems.LOG.log(Level.WARNING, CHOSEN_TOO_LATE);
        }
        if (isRouted && prunesInbox) {
            Problems.LOG.log(Level.WARNING, PRUNED_IN_PART);
        }
        if (!isRouted && context.getBeanNamesForType(AbstractRoutingDataSource.class, false, false).length > 0) {
            Problems.LOG.log(Level.WARNING, OUTSIDE_THE_INBOX);
        }
    }

    private static boolean isRouting(DataSource pool) {
        if (pool instanceof DelegatingDataSource proxy && proxy.getTargetDataSource() != null) {
            return isRouting(proxy.getTargetDataSource());
        }
        // MyBatis-Plus's dynamic-datasource has a class of the same name as Spring's, and of the same effect.
        return Stream.<Class<?>>iterate(pool.getClass(), type -> type != null, Class::getSuperclass)
                .anyMatch(type -> type.getSimpleName().equals(AbstractRoutingDataSource.class.getSimpleName()));
    }
}

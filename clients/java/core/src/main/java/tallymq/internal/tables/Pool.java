package tallymq.internal.tables;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Untraced;

/** What the library needs of the application's pool besides its connections. */
public final class Pool {
    private static final String DRUID = "com.alibaba.druid.pool.DruidDataSource";
    private static final Map<String, String> SIZE_GETTERS = Map.of(
            "com.zaxxer.hikari.HikariDataSource",
            "getMaximumPoolSize",
            "org.apache.commons.dbcp2.BasicDataSource",
            "getMaxTotal",
            "org.apache.tomcat.jdbc.pool.DataSourceProxy",
            "getMaxActive",
            DRUID,
            "getMaxActive");
    private static final String TOMCAT_CONNECTION = "org.apache.tomcat.jdbc.pool.PooledConnection";
    private static final String CANNOT_DISCARD =
            "The pool has a connection to a read-only standby, and cannot discard it. Restart the process. The cause is ";

    private final DataSource source;
    private volatile @Nullable String discardFailure;

    public Pool(DataSource source) {
        this.source = source;
    }

    /**
     * Keeps a borrowed connection from being lent again. After a failover it may lead to the old primary for ever,
     * and would pass the pool's own tests. The caller must still close it.
     *
     * @param isStandby asked if the pool keeps the connection. A restart would not help on a read-only primary.
     */
    void discard(Connection connection, BooleanSupplier isStandby) {
        markForTomcat(connection);
        try {
            connection.abort(Runnable::run);
        } catch (SQLException | RuntimeException | AbstractMethodError error) {
            if (!SqlErrors.isLostConnection(error) && isStandby.getAsBoolean()) {
                discardFailure = CANNOT_DISCARD + Causes.describe(error);
            }
            return;
        }
        try (var statement = connection.createStatement()) {
            statement.execute("SELECT 1");
        } catch (SQLException | RuntimeException _) {
            // HikariCP learns of the abort only from such an error.
        }
    }

    /** Notes that a connection has reached a writable server. */
    public void noteWritable() {
        discardFailure = null;
    }

    /** Returns why only a restart would get rid of a read-only connection. */
    public Optional<String> discardFailure() {
        return Optional.ofNullable(discardFailure);
    }

    /** Unless it tests its connections, an older pool of Tomcat lends even an aborted one again. */
    private static void markForTomcat(Connection connection) {
        try {
            Class<?> type = Class.forName(TOMCAT_CONNECTION);
            Object pooled = connection.unwrap(type);
            if (type.isInstance(pooled)) {
                type.getMethod("setDiscarded", boolean.class).invoke(pooled, true);
            }
        } catch (ReflectiveOperationException | SQLException anotherKindOfPool) {
            // The abort is enough.
        }
    }

    boolean isDruid() {
        try {
            Class<?> type = Class.forName(DRUID);
            return type.isInstance(source) || source.isWrapperFor(type);
        } catch (ClassNotFoundException | SQLException | RuntimeException anotherKindOfPool) {
            return false;
        }
    }

    /** Returns the most connections of the pool, or Integer.MAX_VALUE if that is unknown. JDBC has no such call. */
    public int size() {
        for (var getter : SIZE_GETTERS.entrySet()) {
            try {
                Class<?> type = Class.forName(getter.getKey());
                if (type.isInstance(source) || source.isWrapperFor(type)) {
                    Object unwrapped = type.isInstance(source) ? source : source.unwrap(type);
                    int size = (int) type.getMethod(getter.getValue()).invoke(unwrapped);
                    return size > 0 ? size : Integer.MAX_VALUE;
                }
            } catch (ReflectiveOperationException | SQLException anotherKindOfPool) {
                // Try the next kind.
            }
        }
        return tomcatSize();
    }

    /** Up to 11.0.27 at least, Tomcat's pool cannot be unwrapped from a proxy, but its connections can. */
    private int tomcatSize() {
        try {
            Class<?> type = Class.forName(TOMCAT_CONNECTION);
            try (var _ = new Untraced();
                    Connection connection = source.getConnection()) {
                Object pooled = connection.unwrap(type);
                if (type.isInstance(pooled)) {
                    Object properties = type.getMethod("getPoolProperties").invoke(pooled);
                    return (int) properties.getClass().getMethod("getMaxActive").invoke(properties);
                }
            }
        } catch (ReflectiveOperationException | SQLException anotherKindOfPool) {
            // The size stays unknown.
        }
        return Integer.MAX_VALUE;
    }
}

package tallymq.internal.tables;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import javax.sql.DataSource;
import tallymq.TallyException;
import tallymq.internal.common.Transaction;
import tallymq.internal.common.Untraced;

/** The application's pool. Only threads that hold no connection run the library's own transactions on it. */
public final class Database {
    private static final int SILENCE_MS_MAX = 30_000;
    private static final Map<String, String> POOL_SIZE_GETTERS = Map.of(
            "com.zaxxer.hikari.HikariDataSource", "getMaximumPoolSize",
            "org.apache.commons.dbcp2.BasicDataSource", "getMaxTotal",
            "com.alibaba.druid.pool.DruidDataSource", "getMaxActive");

    private final DataSource pool;
    private final boolean isPostgres;

    public interface Query<T> {
        T run(Sql sql) throws SQLException;
    }

    public interface Update {
        void run(Sql sql) throws SQLException;
    }

    public Database(DataSource pool) {
        this.pool = pool;
        try (var untraced = new Untraced();
                Connection connection = pool.getConnection()) {
            String product = connection.getMetaData().getDatabaseProductName();
            isPostgres = product.equals("PostgreSQL");
            if (!isPostgres && !product.equals("MySQL") && !product.equals("MariaDB")) {
                throw new TallyException("TallyMQ needs PostgreSQL, MySQL or MariaDB, not " + product
                        + ". A Spring test can set tallymq.mode=test.");
            }
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }

    public boolean isPostgres() {
        return isPostgres;
    }

    public Sql in(Transaction transaction) {
        return new Sql(transaction.connection(), isPostgres);
    }

    /** Like {@link #query}, without a result. */
    public void update(Update update) {
        query(sql -> {
            update.run(sql);
            return true;
        });
    }

    /** Commits a transaction at READ COMMITTED that waits at most a second for a lock. It fails on a replica. */
    public <T> T query(Query<T> query) {
        try (var untraced = new Untraced();
                Connection connection = pool.getConnection();
                Restore networkTimeout = limitSilence(connection);
                var scope = new TransactionScope(connection)) {
            var sql = new Sql(connection, isPostgres);
            T result;
            try (Restore lockTimeout = begin(sql)) {
                result = query.run(sql);
            }
            scope.commit();
            return result;
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }

    /** Returns the most connections of the pool, or Integer.MAX_VALUE if that is unknown. JDBC has no such call. */
    public int poolSize() {
        for (var getter : POOL_SIZE_GETTERS.entrySet()) {
            try {
                Class<?> type = Class.forName(getter.getKey());
                if (type.isInstance(pool) || pool.isWrapperFor(type)) {
                    Object unwrapped = type.isInstance(pool) ? pool : pool.unwrap(type);
                    int size = (int) type.getMethod(getter.getValue()).invoke(unwrapped);
                    return size > 0 ? size : Integer.MAX_VALUE;
                }
            } catch (ReflectiveOperationException | SQLException anotherKindOfPool) {
                // Try the next kind.
            }
        }
        return tomcatPoolSize();
    }

    /** Tomcat's pool cannot be unwrapped from a proxy, but its connections can. */
    private int tomcatPoolSize() {
        try {
            Class<?> type = Class.forName("org.apache.tomcat.jdbc.pool.PooledConnection");
            try (var untraced = new Untraced();
                    Connection connection = pool.getConnection()) {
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

    /** Gives a connection its setting back. */
    private interface Restore extends AutoCloseable {
        @Override
        void close() throws SQLException;
    }

    private static Restore limitSilence(Connection connection) throws SQLException {
        int before = connection.getNetworkTimeout();
        connection.setNetworkTimeout(Runnable::run, SILENCE_MS_MAX);
        return () -> connection.setNetworkTimeout(Runnable::run, before);
    }

    private static Restore begin(Sql sql) throws SQLException {
        // Druid's parser refuses a comma before READ WRITE, and MySQL requires one, so there it is a second statement.
        String isolation = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
        if (sql.isPostgres()) {
            sql.executeTogether(isolation + " READ WRITE", "SET LOCAL lock_timeout = '1s'");
            return () -> {};
        }
        sql.execute(isolation);
        sql.execute("SET TRANSACTION READ WRITE");
        sql.execute("START TRANSACTION");
        Sql.Row settings = sql.row("SELECT @@read_only, @@innodb_lock_wait_timeout");
        if (!settings.text(0).matches("0|OFF")) {
            throw new SQLException("The server is read-only, but the pool must reach the primary.");
        }
        sql.execute("SET SESSION innodb_lock_wait_timeout = 1");
        return () -> sql.execute("SET SESSION innodb_lock_wait_timeout = " + settings.number(1));
    }
}

package tallymq.internal.tables;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;
import tallymq.TallyException;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Transaction;
import tallymq.internal.common.Untraced;

/** The application's pool. Only threads that hold no connection run the library's own transactions on it. */
public final class Database {
    private static final int SILENCE_MS_MAX = 30_000;
    private static final String READ_ONLY = "The server is read-only, but the pool must reach the primary.";
    private static final String ISOLATION = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
    private static final String START_READ_WRITE = "START TRANSACTION READ WRITE";
    private static final String NO_SET_CONFIG = "The database's account may not call set_config, so a lost worker's "
            + "locks can stop the listeners for hours. Grant it EXECUTE on that function, and restart.";

    private final DataSource source;
    private final Pool pool;
    private final boolean isPostgres;
    private final boolean mayMerge;
    private final boolean limitsSingleStatements;
    /** Whether the server is MySQL, and no filter in front of it is known to refuse unusual SQL. */
    private final boolean mayProbe;

    private final boolean maySetConfig;
    private final boolean failFast;

    public interface Query<T> {
        T run(Sql sql) throws SQLException;
    }

    public interface Update {
        void run(Sql sql) throws SQLException;
    }

    public Database(DataSource source, boolean failFast) {
        this.failFast = failFast;
        this.source = source;
        this.pool = new Pool(source);
        try (var _ = new Untraced();
                Connection connection = source.getConnection()) {
            String product = connection.getMetaData().getDatabaseProductName();
            isPostgres = product.equals("PostgreSQL");
            if (!isPostgres && !product.equals("MySQL") && !product.equals("MariaDB")) {
                throw new TallyException("TallyMQ needs PostgreSQL, MySQL or MariaDB, not " + product
                        + ". A Spring test can set tallymq.mode=test.");
            }
            // Druid's wall filter would record the probe as a violation.
            mayMerge = !pool.isDruid() && acceptsMerged(new Sql(connection, isPostgres, /* mayMerge= */ true));
            limitsSingleStatements = !isPostgres && mayMerge && runsMariaDbComments(connection);
            String version = connection.getMetaData().getDatabaseProductVersion();
            mayProbe = !isPostgres && mayMerge && !limitsSingleStatements && !version.contains("MariaDB");
            maySetConfig = isPostgres && allowsSetConfig(new Sql(connection, isPostgres, mayMerge));
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }

    /** Tries what a filter or a proxy that parses SQL may refuse. */
    private static boolean acceptsMerged(Sql sql) {
        try (var _ = new TransactionScope(sql.connection())) {
            if (sql.isPostgres()) {
                Command probe = Command.query("SELECT 1 FROM (SELECT 1) AS one WHERE current_database() <> ''");
                sql.runAll(List.of(probe, probe));
            } else {
                sql.execute(START_READ_WRITE);
            }
            return true;
        } catch (SQLException | RuntimeException refused) {
            return SqlErrors.isReadOnly(refused); // That is the server's answer, so the statement has passed.
        }
    }

    /** MySQL ignores such a comment, and a proxy may strip or refuse it. */
    private static boolean runsMariaDbComments(Connection connection) {
        try {
            var sql = new Sql(connection, /* isPostgres= */ false, /* mayMerge= */ true);
            return sql.row("SELECT 0 /*M! + 1 */").number(0) == 1;
        } catch (SQLException | RuntimeException refused) {
            return false;
        }
    }

    /** Some take that right away, so that a query cannot change the tenant of row-level security. */
    private static boolean allowsSetConfig(Sql sql) {
        try (var _ = new TransactionScope(sql.connection())) {
            sql.row("SELECT set_config('tallymq.lock_timeout', '', true)");
            return true;
        } catch (SQLException error) {
            if (!SqlErrors.isForbidden(error)) {
                return true; // Any other cause shows at the next statement.
            }
            Problems.LOG.log(Level.WARNING, NO_SET_CONFIG);
            return false;
        }
    }

    public boolean isPostgres() {
        return isPostgres;
    }

    public Pool pool() {
        return pool;
    }

    public Sql in(Transaction transaction) {
        return new Sql(transaction.connection(), isPostgres, mayMerge);
    }

    /**
     * Returns the limit for the waits of a handler's transaction.
     *
     * @param isWary whether to set a limit even if that costs round trips. Otherwise MySQL's own ends a wait.
     */
    public OwnRows ownRows(Sql sql, OwnRows.Wait wait, boolean isWary) {
        OwnRows.Method method = isWary ? OwnRows.Method.SESSION : OwnRows.Method.NONE;
        if (isPostgres) {
            method = maySetConfig ? OwnRows.Method.LOCAL : OwnRows.Method.NONE;
        } else if (limitsSingleStatements) {
            method = OwnRows.Method.PREFIX;
        }
        return new OwnRows(sql, method, wait, mayProbe);
    }

    /** Like {@link #query}, without a result. */
    public void update(Update update) {
        query(sql -> {
            update.run(sql);
            return true;
        });
    }

    /** Like {@link #queryAtStart}, without a result. */
    public void verifyAtStart(Update verification) {
        queryAtStart(sql -> {
            verification.run(sql);
            return true;
        });
    }

    /** Fails if a table has another key. On PostgreSQL each INSERT names its key, which needs no such check. */
    public void requireKeys(TableKey... keys) {
        if (!isPostgres) {
            verifyAtStart(sql -> {
                for (TableKey key : keys) {
                    new Schema(sql).requireKey(key);
                }
            });
        }
    }

    /** Like {@link #query}, but unless the start fails fast, a read-only server will do if nothing is written. */
    public <T> T queryAtStart(Query<T> query) {
        try {
            return query(query);
        } catch (TallyException error) {
            if (failFast || !SqlErrors.isReadOnly(error)) {
                throw error;
            }
        }
        try (var _ = new Untraced();
                Connection connection = source.getConnection();
                Restore networkTimeout = limitSilence(connection);
                var rolledBack = new TransactionScope(connection)) {
            return query.run(new Sql(connection, isPostgres, mayMerge));
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }

    /** Takes a connection that has refused a write out of the pool. The caller must still close it. */
    public void discard(Connection connection) {
        pool.discard(connection, () -> new Sql(connection, isPostgres, mayMerge).isStandby());
    }

    /** Commits a transaction at READ COMMITTED that waits at most a second for a lock. It fails on a replica. */
    public <T> T query(Query<T> query) {
        return run(query, /* locksRows= */ true);
    }

    /** Like {@link #query}, for statements that lock no row. That saves two round trips on MySQL. */
    public <T> T read(Query<T> query) {
        return run(query, /* locksRows= */ false);
    }

    private <T> T run(Query<T> query, boolean locksRows) {
        try (var _ = new Untraced();
                Connection connection = source.getConnection()) {
            try {
                T result = transact(connection, query, locksRows);
                pool.noteWritable();
                return result;
            } catch (SQLException | RuntimeException error) {
                if (SqlErrors.isReadOnly(error)) {
                    discard(connection);
                }
                throw error;
            }
        } catch (SQLException error) {
            throw SqlErrors.explain(error);
        }
    }

    private <T> T transact(Connection connection, Query<T> query, boolean locksRows) throws SQLException {
        try (Restore networkTimeout = limitSilence(connection);
                var scope = new TransactionScope(connection)) {
            var sql = new Sql(connection, isPostgres, mayMerge);
            T result;
            try (Restore lockTimeout = isPostgres ? beginOnPostgres(sql) : beginOnMySql(sql, locksRows)) {
                result = query.run(sql);
            }
            scope.commit();
            return result;
        }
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

    private static Restore beginOnPostgres(Sql sql) throws SQLException {
        try {
            // Druid's parser refuses a comma before READ WRITE.
            sql.executeTogether(ISOLATION + " READ WRITE", "SET LOCAL lock_timeout = '1s'");
        } catch (SQLException error) {
            // A standby calls READ WRITE an unsupported feature.
            throw SqlErrors.isUnsupported(error)
                    ? new SQLException(READ_ONLY, SqlErrors.READ_ONLY_STATE, error)
                    : error;
        }
        return () -> {};
    }

    /** Even a single read gets a transaction, because a proxy may send other reads to a replica. */
    private static Restore beginOnMySql(Sql sql, boolean locksRows) throws SQLException {
        sql.execute(ISOLATION);
        if (sql.mayMerge()) {
            sql.execute(START_READ_WRITE);
        } else {
            sql.execute("SET TRANSACTION READ WRITE");
            sql.execute("START TRANSACTION");
        }
        Sql.Row settings = sql.row("SELECT @@read_only, @@innodb_lock_wait_timeout");
        if (!settings.text(0).matches("0|OFF")) {
            throw new SQLException(READ_ONLY, SqlErrors.READ_ONLY_STATE);
        }
        if (!locksRows) {
            return () -> {};
        }
        sql.execute("SET SESSION innodb_lock_wait_timeout = 1");
        return () -> sql.execute("SET SESSION innodb_lock_wait_timeout = " + settings.number(1));
    }
}

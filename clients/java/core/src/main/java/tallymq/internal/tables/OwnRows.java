package tallymq.internal.tables;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Limits the waits for the library's rows in a handler's transaction, because their holder's machine may be gone. The
 * handler's own statements keep the connection's limit, so close this before the handler runs.
 */
public final class OwnRows implements AutoCloseable {
    /** The setting tallymq.lock_timeout keeps the earlier limit. Both end with the transaction, as PgBouncer needs. */
    private static final String LIMIT_ON_POSTGRES = """
            set_config('lock_timeout', CASE WHEN
              CAST(set_config('tallymq.lock_timeout', current_setting('lock_timeout'), true) AS interval)
                BETWEEN '1ms' AND '{limit}'
              THEN current_setting('lock_timeout') ELSE '{limit}' END, true)""";

    private static final Command RESTORE_ON_POSTGRES =
            Command.query("SELECT set_config('lock_timeout', current_setting('tallymq.lock_timeout'), true)");

    /** How long a statement waits for a row. A stricter setting of the server stays. */
    public enum Wait {
        LONG(2000),
        /** MariaDB rounds it to no wait at all, and MySQL to a second: see {@link OwnRows#probe}. */
        SHORT(10);

        private final int ms;

        Wait(int ms) {
            this.ms = ms;
        }
    }

    /** How the limit is set. */
    enum Method {
        /** The transaction's limit stays. */
        NONE,
        /** By a statement that shares the round trip, on PostgreSQL. */
        LOCAL,
        /** By a comment before each statement, on MariaDB. */
        PREFIX,
        /** For the session, which costs three round trips on MySQL. */
        SESSION
    }

    /** Another session holds one of the rows. The same error from a handler's statement is that handler's failure. */
    public static final class LockedException extends SQLException {
        private static final long serialVersionUID = 1;

        LockedException(SQLException cause) {
            super(cause.getMessage(), cause.getSQLState(), cause.getErrorCode(), cause);
        }
    }

    private final Sql sql;
    private final Method method;
    private final int waitMs;
    private final String prefix;
    private final boolean probes;
    /** The session's limit while it is replaced, and otherwise null. */
    private @Nullable Long sessionLimitS;

    OwnRows(Sql sql, Method method, Wait wait, boolean mayProbe) {
        this.sql = sql;
        this.method = method;
        this.waitMs = wait.ms;
        this.probes = mayProbe && wait == Wait.SHORT;
        this.prefix = "/*M! SET STATEMENT innodb_lock_wait_timeout = LEAST(@@innodb_lock_wait_timeout, " + waitMs / 1000
                + ") FOR */ ";
    }

    /** For the library's own transactions, which have a limit already. */
    public static OwnRows withoutLimit(Sql sql) {
        return new OwnRows(sql, Method.NONE, Wait.LONG, /* mayProbe= */ false);
    }

    /** Returns what must follow the last wait that {@link #begin} has limited. */
    public List<Command> ending() {
        return method == Method.LOCAL ? List.of(RESTORE_ON_POSTGRES) : List.of();
    }

    /**
     * MySQL waits for a second at least. So there, a short wait first runs these queries, which end in NOWAIT.
     *
     * <p>Call this before the transaction's first use of a table. A query for a missing row locks the gap, where other
     * workers insert, and only then does the rollback to a savepoint free InnoDB's locks.
     *
     * @throws LockedException if another session holds one of their rows
     */
    public void probe(Supplier<List<Command>> queries) throws SQLException {
        if (probes) {
            sql.execute("SAVEPOINT tallymq_probe");
            run(queries.get());
            sql.execute("ROLLBACK TO SAVEPOINT tallymq_probe");
        }
    }

    /** Marks the transaction, and runs its first statements. The limit stays until the {@link #ending}. */
    List<Sql.Result> begin(List<Command> commands, Keepalives keepalives) throws SQLException {
        List<String> settings = sql.isPostgres() ? keepalives.expressions() : List.of();
        try {
            return limited(settings, commands, sql::markAndRun);
        } catch (SQLException error) {
            throw settings.isEmpty() ? error : keepalives.explain(error);
        }
    }

    /** Runs statements between {@link #begin} and the {@link #ending}. */
    List<Sql.Result> run(List<Command> commands) throws SQLException {
        try {
            return sql.runAll(prefixed(commands));
        } catch (SQLException error) {
            throw explain(error);
        }
    }

    /** Runs statements after the {@link #ending}, with a limit of their own. */
    List<Sql.Result> runAlone(List<Command> commands) throws SQLException {
        var all = new ArrayList<>(commands);
        all.addAll(ending());
        return limited(List.of(), all, sql::runAll);
    }

    /** A rollback would not restore a session's setting. */
    @Override
    public void close() throws SQLException {
        if (sessionLimitS != null) {
            sql.execute("SET SESSION innodb_lock_wait_timeout = " + sessionLimitS);
            sessionLimitS = null;
        }
    }

    private interface Runner {
        List<Sql.Result> run(List<Command> commands) throws SQLException;
    }

    private List<Sql.Result> limited(List<String> otherSettings, List<Command> commands, Runner runner)
            throws SQLException {
        var all = new ArrayList<Command>();
        if (method == Method.LOCAL) {
            var settings = new ArrayList<>(otherSettings);
            settings.add(LIMIT_ON_POSTGRES.replace("{limit}", waitMs + "ms"));
            all.add(Command.query("SELECT " + String.join(", ", settings)));
        } else if (method == Method.SESSION && sessionLimitS == null) {
            long limitS = sql.row("SELECT @@innodb_lock_wait_timeout").number(0);
            sessionLimitS = limitS;
            sql.execute("SET SESSION innodb_lock_wait_timeout = " + Math.min(limitS, Math.max(1, waitMs / 1000)));
        }
        all.addAll(prefixed(commands));
        try {
            return runner.run(all).subList(all.size() - commands.size(), all.size());
        } catch (SQLException error) {
            throw explain(error);
        }
    }

    private List<Command> prefixed(List<Command> commands) {
        if (method != Method.PREFIX) {
            return commands;
        }
        return commands.stream()
                .map(each -> new Command(prefix + each.text(), each.parameters(), each.hasRows()))
                .toList();
    }

    private static SQLException explain(SQLException error) {
        return SqlErrors.isTimeout(error) ? new LockedException(error) : error;
    }
}

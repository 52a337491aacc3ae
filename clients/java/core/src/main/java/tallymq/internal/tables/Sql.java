package tallymq.internal.tables;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.stream.Collectors;

/**
 * Runs the library's statements in one transaction, on PostgreSQL or else on MySQL or MariaDB.
 *
 * @param mayMerge whether the pool lets statements be merged. A filter that parses SQL may refuse that.
 */
public record Sql(Connection connection, boolean isPostgres, boolean mayMerge) {
    /** The most rows that one statement names. */
    public static final int IDS_MAX = 500;

    private static final int NO_SUCH_THREAD = 1094;
    private static final String SET_MARK = "SET LOCAL tallymq.open = '1'";
    private static final String SAVEPOINT = "SAVEPOINT tallymq_open";

    /** A result's row, in which NULL is an empty string. */
    record Row(List<String> columns) {
        String text(int index) {
            return columns.get(index);
        }

        long number(int index) {
            return text(index).isEmpty() ? 0 : Long.parseLong(text(index));
        }
    }

    /** What a statement has returned: rows, or else the number of changed rows. */
    record Result(List<Row> rows, int changed) {
        Row row() throws SQLException {
            return rows.stream().findFirst().orElseThrow(() -> new SQLException("A statement has returned no row."));
        }
    }

    public interface Step {
        void run() throws SQLException;
    }

    public long clockMs() throws SQLException {
        return row("SELECT " + clock()).number(0);
    }

    /** Returns the database that a connection to MySQL has selected. It reads no table, and so takes no snapshot. */
    public String selectedDatabase() throws SQLException {
        return row("SELECT DATABASE()").text(0);
    }

    /** Returns the prefix for a MySQL database's tables. It is empty if possible, because proxies may refuse one. */
    public String qualifierOf(String database) throws SQLException {
        return selectedDatabase().equals(database) ? "" : "`" + database.replace("`", "``") + "`.";
    }

    /** Gives the transaction a mark that is lost when the transaction ends. */
    public void mark() throws SQLException {
        if (isPostgres) {
            executeTogether(SET_MARK, SAVEPOINT);
        } else {
            execute(SAVEPOINT);
        }
    }

    /** Like {@link #mark} and then {@link #runAll}, in one round trip if possible. */
    List<Result> markAndRun(List<Command> commands) throws SQLException {
        if (!mayJoin()) {
            mark();
            return runAll(commands);
        }
        var all = new ArrayList<>(List.of(Command.update(SET_MARK), Command.update(SAVEPOINT)));
        all.addAll(commands);
        return runAll(all).subList(all.size() - commands.size(), all.size());
    }

    /** Fails unless the transaction still has its mark, so that COMMIT will keep all of its work. */
    public void verifyMark() throws SQLException {
        if (!isPostgres) {
            execute("RELEASE SAVEPOINT tallymq_open");
        } else if (!row("SELECT current_setting('tallymq.open', true)").text(0).equals("1")) {
            throw new SQLException("The transaction has ended early.");
        }
    }

    /** Returns whether the marked transaction has ended, except by the last statement's deadlock. Roll back next. */
    public boolean hasLostMark() {
        try {
            if (isPostgres || !hasMySqlRolledBack()) {
                verifyMarkEvenIfAborted();
            }
            return false;
        } catch (SQLException error) {
            return SqlErrors.isMissingSavepoint(error);
        }
    }

    private boolean hasMySqlRolledBack() throws SQLException {
        List<Row> errors = rows("SHOW ERRORS");
        boolean includesTimeouts = exists("SELECT 1 FROM DUAL WHERE @@innodb_rollback_on_timeout");
        String codes = includesTimeouts ? "1020|1205|1213" : "1020|1213";
        return errors.stream().anyMatch(row -> row.text(1).matches(codes));
    }

    /** The savepoint alone would not do, because the option cleanupSavepoints of PostgreSQL's driver may release it. */
    private void verifyMarkEvenIfAborted() throws SQLException {
        try {
            verifyMark();
        } catch (SQLException abortedOrEnded) {
            execute("ROLLBACK TO SAVEPOINT tallymq_open");
        }
    }

    /** Returns whether the server has become read-only under an open transaction, which only MySQL allows. */
    public boolean isDemoted() {
        try {
            return !isPostgres && !row("SELECT @@read_only").text(0).matches("0|OFF");
        } catch (SQLException lostConnection) {
            return false;
        }
    }

    /** Rolls back, and returns whether the server is known to follow another one. */
    boolean isStandby() {
        try {
            if (!connection.getAutoCommit()) {
                connection.rollback();
            }
            if (isPostgres) {
                return exists("SELECT 1 WHERE pg_is_in_recovery()");
            }
            // Aurora's readers share the primary's storage, and so do not replicate.
            return exists("SELECT 1 FROM DUAL WHERE @@innodb_read_only") || isReplicating();
        } catch (SQLException unknown) {
            return false;
        }
    }

    /** Returns whether this MySQL or MariaDB server applies another's changes. MySQL needs a grant for that. */
    boolean isReplicating() throws SQLException {
        List<Row> onMariaDb = rows("SHOW GLOBAL STATUS LIKE 'Slaves_running'");
        if (!onMariaDb.isEmpty()) {
            return onMariaDb.getFirst().number(1) > 0;
        }
        return exists("""
                SELECT 1 FROM performance_schema.replication_applier_status
                WHERE service_state = 'ON' AND LEFT(channel_name, 17) <> 'group_replication'""");
    }

    /** Rolls back, and begins a marked transaction that cannot write. It changes no setting of the session. */
    public void restartReadOnly() throws SQLException {
        connection.rollback();
        execute(isPostgres ? "SET TRANSACTION READ ONLY" : "START TRANSACTION READ ONLY");
        mark();
    }

    /** Fails if an error has aborted the transaction. PostgreSQL's driver would report its COMMIT as a success. */
    public void verifyNotAborted() throws SQLException {
        if (isPostgres) {
            row("SELECT 1");
        }
    }

    /**
     * Returns what limits the transaction's later statements, which is nothing for a timeout of 0. PostgreSQL runs on,
     * and keeps the locks, after a connection is aborted.
     */
    public List<Command> timeLimit(long timeoutMs) {
        if (!isPostgres || timeoutMs == 0) {
            return List.of();
        }
        // A shorter limit stays. Without one, the setting is 0, and LEAST skips its NULL.
        String query = """
                SELECT set_config('statement_timeout', CAST(CAST(LEAST(?, NULLIF(
                  EXTRACT(EPOCH FROM current_setting('statement_timeout')::interval) * 1000, 0)) AS bigint) AS text), true)""";
        return List.of(Command.query(query, timeoutMs));
    }

    /**
     * Returns the id for {@link #killStatement}, or 0 on PostgreSQL, where {@link #timeLimit} is enough. It is a query
     * of its own, so that a proxy with its own ids can answer it.
     */
    public long connectionId() throws SQLException {
        return isPostgres ? 0 : row("SELECT CONNECTION_ID()").number(0);
    }

    /** Ends the statement of an aborted connection, if the server still has that connection. */
    public void killStatement(long connectionId) throws SQLException {
        try {
            execute("KILL QUERY " + connectionId);
        } catch (SQLException error) {
            if (error.getErrorCode() != NO_SUCH_THREAD) {
                throw error;
            }
        }
    }

    void execute(String text) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(text);
        }
    }

    /** Takes one round trip on PostgreSQL. Druid's wall filter would refuse the statements in one string. */
    void executeTogether(String... texts) throws SQLException {
        try (var statement = connection.createStatement()) {
            for (String text : texts) {
                statement.addBatch(text);
            }
            statement.executeBatch();
        }
    }

    /**
     * Runs statements in their order, until one fails. On PostgreSQL they share a round trip. The server still runs
     * them one by one, so at READ COMMITTED each sees what the one before it has waited for.
     */
    List<Result> runAll(List<Command> commands) throws SQLException {
        if (mayJoin()) {
            return runJoined(commands);
        }
        var results = new ArrayList<Result>();
        for (Command command : commands) {
            results.add(run(command));
        }
        return results;
    }

    /** MySQL's drivers take several statements in one string only with an option. */
    private boolean mayJoin() {
        return isPostgres && mayMerge;
    }

    private List<Result> runJoined(List<Command> commands) throws SQLException {
        String text = commands.stream().map(Command::text).collect(Collectors.joining("; "));
        try (var statement = connection.prepareStatement(text)) {
            bind(
                    statement,
                    commands.stream()
                            .flatMap(command -> command.parameters().stream())
                            .toArray());
            var results = new ArrayList<Result>();
            for (Command command : commands) {
                boolean hasRows = results.isEmpty() ? statement.execute() : statement.getMoreResults();
                // A wrapper of the driver may hide later results. An insert would then look like a duplicate.
                if (hasRows != command.hasRows()) {
                    throw new SQLException("The driver has not returned a result for each of several statements.");
                }
                results.add(resultOf(statement, hasRows));
            }
            return results;
        }
    }

    /** Avoids {@code execute}, before which MySQL's driver asks the server whether the session is read-only. */
    Result run(Command command) throws SQLException {
        Object[] parameters = command.parameters().toArray();
        return command.hasRows()
                ? new Result(rows(command.text(), parameters), 0)
                : new Result(List.of(), update(command.text(), parameters));
    }

    private static Result resultOf(Statement statement, boolean hasRows) throws SQLException {
        return hasRows
                ? new Result(readRows(statement.getResultSet()), 0)
                : new Result(List.of(), statement.getUpdateCount());
    }

    /** Returns the number of changed rows. In all methods, a collection stands for one parameter per element. */
    int update(String text, Object... parameters) throws SQLException {
        try (var statement = connection.prepareStatement(text)) {
            bind(statement, parameters);
            return statement.executeUpdate();
        }
    }

    List<Row> rows(String text, Object... parameters) throws SQLException {
        try (var statement = connection.prepareStatement(text)) {
            bind(statement, parameters);
            return readRows(statement.executeQuery());
        }
    }

    private static List<Row> readRows(ResultSet result) throws SQLException {
        try (result) {
            int width = result.getMetaData().getColumnCount();
            var rows = new ArrayList<Row>();
            while (result.next()) {
                var columns = new ArrayList<String>(width);
                for (int column = 1; column <= width; column++) {
                    columns.add(Objects.requireNonNullElse(result.getString(column), ""));
                }
                rows.add(new Row(columns));
            }
            return rows;
        }
    }

    Row row(String text, Object... parameters) throws SQLException {
        return rows(text, parameters).stream().findFirst().orElseThrow(() -> new SQLException("No row for " + text));
    }

    List<String> column(String text, Object... parameters) throws SQLException {
        return rows(text, parameters).stream().map(row -> row.text(0)).toList();
    }

    boolean exists(String text, Object... parameters) throws SQLException {
        return !rows(text, parameters).isEmpty();
    }

    /** Returns the expression for the database's time in Unix milliseconds. */
    String clock() {
        return isPostgres
                ? "CAST(EXTRACT(EPOCH FROM clock_timestamp()) * 1000 AS BIGINT)"
                : "(UNIX_TIMESTAMP() * 1000 + MICROSECOND(NOW(3)) DIV 1000)";
    }

    /** Returns a parameter for a CHAR(32) column. PostgreSQL's index needs the column's own type. */
    String id() {
        return isPostgres ? "CAST(? AS bpchar)" : "?";
    }

    /** Returns the parameters of an IN over a CHAR(32) column. */
    String ids(Collection<String> ids) {
        return "(" + repeat(id(), ids.size()) + ")";
    }

    int insertOrIgnore(TableKey key, String columnsAndValues, Object... parameters) throws SQLException {
        return run(insertion(key, columnsAndValues, parameters)).changed();
    }

    /**
     * Returns an INSERT that skips a row whose key exists. PostgreSQL refuses it if the table has another key. MySQL
     * accepts any key, and also skips a row for other errors, so there only a read proves a duplicate.
     */
    Command insertion(TableKey key, String columnsAndValues, Object... parameters) {
        String into = key.table + " " + columnsAndValues;
        return Command.update(
                isPostgres
                        ? "INSERT INTO " + into + " ON CONFLICT (" + key.columns + ") DO NOTHING"
                        : "INSERT IGNORE INTO " + into,
                parameters);
    }

    /**
     * Without the hint, MySQL may scan a small table and wait for the rows of open transactions. The condition must
     * also test a column outside the key, or else MariaDB scans despite the hint.
     */
    void deleteByKey(String table, String condition, Object... parameters) throws SQLException {
        String start =
                isPostgres ? "DELETE FROM " + table : "DELETE gone FROM " + table + " AS gone FORCE INDEX (PRIMARY)";
        update(start + " WHERE " + condition, parameters);
    }

    /**
     * Makes COMMIT wait until a synchronous replica has all that the transaction has read, by a write that is taken
     * back. On MySQL a savepoint would also take the write out of the binary log, so {@code undo} deletes the row.
     */
    void replicateReads(Command write, Step undo) throws SQLException {
        if (isPostgres) {
            runAll(rolledBack(write));
        } else {
            run(write);
            undo.run();
        }
    }

    /**
     * Returns statements of which the second is this one, and the later ones take it back. Run them together: between
     * two round trips, the option cleanupSavepoints of an older driver for PostgreSQL releases the savepoint.
     */
    static List<Command> rolledBack(Command command) {
        return List.of(
                Command.update("SAVEPOINT tallymq_undo"),
                command,
                Command.update("ROLLBACK TO SAVEPOINT tallymq_undo"),
                Command.update("RELEASE SAVEPOINT tallymq_undo"));
    }

    static String repeat(String item, int count) {
        return String.join(", ", Collections.nCopies(count, item));
    }

    static String randomId() {
        return UUID.randomUUID().toString().replace("-", "");
    }

    private static void bind(PreparedStatement statement, Object[] parameters) throws SQLException {
        int index = 1;
        for (Object parameter : parameters) {
            for (Object value : parameter instanceof Collection<?> values ? values : List.of(parameter)) {
                statement.setObject(index++, value);
            }
        }
    }
}

package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import tallymq.TallyException;

/** Creates and verifies the tables. */
public record Schema(Sql sql) {
    private static final Pattern CREATED_NAME =
            Pattern.compile("CREATE (?:TABLE|(?:UNIQUE )?INDEX) IF NOT EXISTS (\\w+)");

    /** Fails unless the tables exist and can be read. */
    public void require(String... tables) throws SQLException {
        sql.rows("SELECT 1 FROM " + String.join(", ", tables) + " WHERE 1 = 0");
    }

    /** Fails if a table on MySQL has another key, as after partitioning by time. A view or a hidden table passes. */
    void requireKey(TableKey key) throws SQLException {
        String ofTable = " WHERE table_schema = DATABASE() AND table_name = ?";
        String query =
                "SELECT index_name, column_name FROM information_schema.statistics" + ofTable + " AND non_unique = 0";
        var columnsByIndex = new HashMap<String, Set<String>>();
        for (Sql.Row row : sql.rows(query, key.table)) {
            columnsByIndex
                    .computeIfAbsent(row.text(0), _ -> new HashSet<>())
                    .add(row.text(1).toLowerCase(Locale.ROOT));
        }
        if (columnsByIndex.containsValue(Set.of(key.columns.split(", ")))) {
            return;
        }
        if (sql.exists("SELECT 1 FROM information_schema.tables" + ofTable + " AND table_type <> 'VIEW'", key.table)) {
            throw new TallyException(key.requirement());
        }
    }

    /** Fails if row-level security may hide rows. Setting row_security for the role declares that it hides none. */
    public void requireUnfiltered(String table) throws SQLException {
        runUnfiltered(table, List.of());
    }

    /** Like {@link #requireUnfiltered}, in one round trip with queries of the table. Returns their results. */
    List<Sql.Result> runUnfiltered(String table, List<Command> queries) throws SQLException {
        if (!sql.isPostgres()) {
            return sql.runAll(queries);
        }
        String hides = """
                SELECT 1 FROM (
                  SELECT bool_or(polpermissive) AS shows_some,
                    bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true')
                    AND bool_and(polpermissive OR pg_get_expr(polqual, polrelid) = 'true') AS shows_all
                  FROM pg_policy WHERE polrelid = to_regclass(?) AND polcmd IN ('*', 'r') AND polqual IS NOT NULL
                    AND EXISTS (SELECT FROM unnest(polroles) AS id
                      WHERE CASE WHEN id = 0 THEN true ELSE pg_has_role(id, 'USAGE') END)
                ) AS policies WHERE row_security_active(to_regclass(?)) AND (shows_all OR shows_some AND EXISTS
                  (SELECT FROM pg_settings WHERE name = 'row_security' AND setting = 'on'
                    AND source IN ('user', 'database user', 'client', 'session'))) IS NOT TRUE""";
        var commands = new ArrayList<>(List.of(Command.query(hides, table, table)));
        commands.addAll(queries);
        List<Sql.Result> results = sql.runAll(commands);
        if (!results.getFirst().rows().isEmpty()) {
            throw new SQLException("Row-level security may hide rows of " + table + ". Give the role BYPASSRLS.");
        }
        return results.subList(1, results.size());
    }

    /** Creates what is missing. If nothing is missing, it takes no lock and needs no right to create tables. */
    public void create() throws SQLException {
        if (sql.isPostgres() && !pending().isEmpty()) {
            // The lock's key is "tallymq", as in the other libraries. Processes that start together take turns.
            sql.execute("SET LOCAL lock_timeout = '25s'");
            sql.execute("SELECT pg_advisory_xact_lock(" + 0x74616c6c796d71L + ")");
            sql.execute("SET LOCAL lock_timeout = '1s'");
            sql.execute("""
                    SELECT set_config('search_path',
                      relnamespace::regnamespace::text || ', ' || current_setting('search_path'), true)
                    FROM pg_class WHERE oid = to_regclass('tallymq_txn')""");
        }
        for (String statement : pending()) {
            sql.execute(statement);
        }
    }

    private List<String> pending() throws SQLException {
        List<String> present = sql.column(
                sql.isPostgres()
                        ? "SELECT relname FROM pg_class WHERE relname ~ '^tallymq_' AND pg_table_is_visible(oid)"
                        : "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()");
        return script().lines()
                .filter(line -> !line.startsWith("--"))
                .filter(line -> CREATED_NAME.matcher(line).results().noneMatch(name -> present.contains(name.group(1))))
                .toList();
    }

    private String script() {
        String path = sql.isPostgres() ? "/tallymq/schema/postgresql.sql" : "/tallymq/schema/mysql.sql";
        try (var stream = Objects.requireNonNull(Schema.class.getResourceAsStream(path), path)) {
            return new String(stream.readAllBytes(), UTF_8);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}

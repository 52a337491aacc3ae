package tallymq.internal.tables;

import java.util.Collection;
import java.util.List;
import java.util.stream.Collectors;
import tallymq.TallyException;

/** Finds the sessions that hold the library's rows, and says how to end them. */
public record Blockers(Database database) {
    private static final int NAMED_MAX = 5;
    /** A session that waits itself is not the cause. */
    private static final String ON_POSTGRES = """
            SELECT DISTINCT blocker FROM pg_stat_activity, unnest(pg_blocking_pids(pid)) AS blocker
            WHERE datname = current_database() AND wait_event_type = 'Lock' AND query ~ 'tallymq_(inbox|turn|barrier)'
              AND blocker <> 0 AND cardinality(pg_blocking_pids(blocker)) = 0""";

    private static final String ON_MARIADB = """
            SELECT DISTINCT b.trx_mysql_thread_id FROM information_schema.innodb_lock_waits w
            JOIN information_schema.innodb_trx r ON r.trx_id = w.requesting_trx_id
            JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_trx_id
            JOIN information_schema.processlist p ON p.id = r.trx_mysql_thread_id
            WHERE p.db = DATABASE() AND b.trx_state <> 'LOCK WAIT'
              AND r.trx_query REGEXP 'tallymq_(inbox|turn|barrier)'""";
    private static final String ON_MYSQL = ON_MARIADB
            .replace("information_schema.innodb_lock_waits", "performance_schema.data_lock_waits")
            .replace("ing_trx_id", "ing_engine_transaction_id");

    /** Returns the sessions for which a statement waits at this moment. It is empty if they cannot be seen. */
    public List<Long> find() {
        try {
            return database.read(sql -> {
                String query = ON_POSTGRES;
                if (!sql.isPostgres()) {
                    query = sql.row("SELECT VERSION()").text(0).contains("MariaDB") ? ON_MARIADB : ON_MYSQL;
                }
                return sql.rows(query).stream().map(row -> row.number(0)).toList();
            });
        } catch (TallyException forbiddenOrDown) {
            return List.of();
        }
    }

    /** Returns how to end these sessions, or how to find them if there are none. */
    public String advice(Collection<Long> sessions) {
        if (sessions.isEmpty()) {
            String query = database.isPostgres()
                    ? "SELECT pid, client_addr, state, xact_start FROM pg_stat_activity "
                            + "WHERE backend_xid IS NOT NULL ORDER BY xact_start"
                    : "SELECT trx_mysql_thread_id, trx_started FROM information_schema.innodb_trx ORDER BY trx_started";
            return "To find the session, an administrator runs: " + query + ", and ends it with "
                    + ending(database.isPostgres() ? "PID" : "ID");
        }
        return sessions.stream()
                .sorted()
                .limit(NAMED_MAX)
                .map(id -> "If the client of session " + id + " is gone, end it: " + ending(id.toString()))
                .collect(Collectors.joining("; "));
    }

    private String ending(String session) {
        return database.isPostgres() ? "SELECT pg_terminate_backend(" + session + ")" : "KILL " + session;
    }
}

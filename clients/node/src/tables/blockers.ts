// Finds the sessions that others wait for at the client's rows, and says how to end them.
import { Fragment, type Session, sql } from "./sql.js";

const NAMED_MAX = 5;
const OWN_TABLES = sql`'tallymq_(inbox|turn|barrier)'`;
const POSTGRES_SESSIONS =
  "SELECT pid, client_addr, state, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start";
const MYSQL_SESSIONS =
  "SELECT trx_mysql_thread_id, trx_started FROM information_schema.innodb_trx ORDER BY trx_started";

/** Returns the ids of the sessions that block a statement now, and do not wait themselves. MySQL needs PROCESS. */
export function selectBlockers(db: Session, isMariaDb: boolean): Promise<string[]> {
  if (db.isPostgres) {
    const query = sql`
      SELECT DISTINCT blocker::text FROM pg_stat_activity, unnest(pg_blocking_pids(pid)) AS blocker
      WHERE datname = current_database() AND wait_event_type = 'Lock' AND query ~ ${OWN_TABLES}
        AND blocker <> 0 AND cardinality(pg_blocking_pids(blocker)) = 0`;
    return db.column(query, "blocker");
  }
  const waits = isMariaDb ? sql`information_schema.innodb_lock_waits` : sql`performance_schema.data_lock_waits`;
  const id = new Fragment([isMariaDb ? "trx_id" : "engine_transaction_id"]);
  const query = sql`
    SELECT DISTINCT ${db.text(sql`holder.trx_mysql_thread_id`)} AS a FROM ${waits} AS waits
    JOIN information_schema.innodb_trx AS waiter ON waiter.trx_id = waits.requesting_${id}
    JOIN information_schema.innodb_trx AS holder ON holder.trx_id = waits.blocking_${id}
    JOIN information_schema.processlist AS sessions ON sessions.id = waiter.trx_mysql_thread_id
    WHERE sessions.db = DATABASE() AND holder.trx_state <> 'LOCK WAIT' AND waiter.trx_query REGEXP ${OWN_TABLES}`;
  return db.column(query, "a");
}

/** Tells an operator how to end the blocking sessions, or else how to find them. */
export function adviceFor(blockers: readonly string[], isPostgres: boolean): string {
  const end = (id: string) => (isPostgres ? `SELECT pg_terminate_backend(${id})` : `KILL ${id}`);
  if (blockers.length === 0) {
    const query = isPostgres ? POSTGRES_SESSIONS : MYSQL_SESSIONS;
    return `To find the session, an administrator runs: ${query}, and ends it with ${end(isPostgres ? "PID" : "ID")}`;
  }
  const named = [...blockers].sort((a, b) => Number(a) - Number(b)).slice(0, NAMED_MAX);
  return named.map((id) => `If the client of session ${id} is gone, end it: ${end(id)}`).join("; ");
}

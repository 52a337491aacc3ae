import { check } from "../common/settings.js";
import { schema } from "../generated/schema.js";
import { RESTORE_KEY } from "./failures.js";
import { Fragment, type Session, sql } from "./sql.js";

const CREATED_NAME = /CREATE (?:TABLE|(?:UNIQUE )?INDEX) IF NOT EXISTS (\w+)/;
/** The keys by which the database refuses a second row. */
const KEYS = {
  tallymq_txn: ["txn_id"],
  tallymq_inbox: ["consumer_group", "message_id"],
  tallymq_turn: ["consumer_group", "topic", "turn"],
  tallymq_barrier: ["step_id"],
};

/** Creates what is missing. If nothing is missing, it takes no lock and needs no right to create tables. */
export async function createTables(db: Session): Promise<void> {
  if (db.isPostgres && (await pendingStatements(db)).length > 0) {
    // The lock's key is "tallymq", as in the other libraries. Processes that start together take turns.
    await db.run(sql`SET LOCAL lock_timeout = '25s'`);
    await db.run(sql`SELECT pg_advisory_xact_lock(x'74616c6c796d71'::bigint)::text`);
    await db.run(sql`SET LOCAL lock_timeout = '1s'`);
    // New tables join the old ones in their schema.
    await db.run(sql`
      SELECT set_config('search_path', relnamespace::regnamespace::text || ', ' || current_setting('search_path'), true)
      FROM pg_class WHERE oid = to_regclass('tallymq_txn')`);
  }
  for (const statement of await pendingStatements(db)) await db.run(new Fragment([statement]));
}

/** Fails unless the tables exist and can be read. */
export async function requireTables(db: Session, tables: Fragment): Promise<void> {
  await db.run(sql`SELECT 1 FROM ${tables} WHERE 1 = 0`);
}

/**
 * Fails if a table of MySQL would take a row twice, as after partitioning by time. On PostgreSQL each INSERT names the
 * key instead. A view passes, as does a table that the account cannot see.
 */
export async function requireKey(db: Session, table: keyof typeof KEYS): Promise<void> {
  if (db.isPostgres) return;
  const key = KEYS[table];
  const ofTable = sql`table_schema = DATABASE() AND table_name = ${table}`;
  const columns = key.map((name) => sql`${name}`);
  const size = db.number(key.length);
  const isMissing = await db.exists(sql`
    SELECT 1 FROM information_schema.tables WHERE ${ofTable} AND table_type = 'BASE TABLE' AND NOT EXISTS (
      SELECT 1 FROM information_schema.statistics WHERE ${ofTable} AND non_unique = 0 GROUP BY index_name
      HAVING COUNT(*) = ${size} AND SUM(column_name IN (${columns}) AND sub_part IS NULL) = ${size})`);
  check(
    !isMissing,
    `${table} lacks its primary key (${key.join(", ")}), and so would take a row twice. ${RESTORE_KEY}.`,
  );
}

/** Fails if row-level security may hide rows. Setting row_security for the role declares that it hides none. */
export async function requireVisibleRows(db: Session, table: string): Promise<void> {
  const mayHide = sql`
    SELECT 1 FROM (
      SELECT bool_or(polpermissive) AS shows_some,
        bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true')
          AND bool_and(polpermissive OR pg_get_expr(polqual, polrelid) = 'true') AS shows_all
      FROM pg_policy WHERE polrelid = to_regclass(${table}::text) AND polcmd IN ('*', 'r') AND polqual IS NOT NULL
        AND EXISTS (SELECT FROM unnest(polroles) AS id WHERE CASE WHEN id = 0 THEN true ELSE pg_has_role(id, 'USAGE') END)
    ) AS policies WHERE row_security_active(to_regclass(${table}::text)) AND (shows_all OR shows_some AND EXISTS
      (SELECT FROM pg_settings WHERE name = 'row_security' AND setting = 'on'
        AND source IN ('user', 'database user', 'client', 'session'))) IS NOT TRUE`;
  const isHidden = db.isPostgres && (await db.exists(mayHide));
  check(!isHidden, `Row-level security may hide rows of ${table}. Give the role BYPASSRLS.`);
}

async function pendingStatements(db: Session): Promise<string[]> {
  const present = await db.column(
    db.isPostgres
      ? sql`SELECT relname::text FROM pg_class WHERE relname ~ '^tallymq_' AND pg_table_is_visible(oid)`
      : sql`SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()`,
    db.isPostgres ? "relname" : "table_name",
  );
  const statements = db.isPostgres ? schema.postgresql : schema.mysql;
  return statements.filter((statement) => !present.includes(CREATED_NAME.exec(statement)?.[1] ?? ""));
}

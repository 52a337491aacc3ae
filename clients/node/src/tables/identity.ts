// Tells a transaction's database, or its successor after a failover, from a copy. Each server that has been the primary
// has a row in tallymq_relay, with the first time (`token`) and the last time (`until_ms`) that a client saw it. A
// copy of a MySQL server's disk keeps that row. So each start of such a server, its instance, has a further row, and
// the same rule tells a restart from such a copy.
import xxhash from "xxhash-wasm";
import { isOn } from "./failover.js";
import { type Fragment, type Session, sql } from "./sql.js";

const HEARTBEAT_GAP_MS_MAX = 300_000;
const NAME_DIGITS = 16;
const SERVER_ID_DIGITS = 32;

/** Where a connection finds the tables. */
export interface Identity {
  /** The database and schema, which a failover keeps. */
  name: string;
  /** The hashes by which a half message names its database: of the name, the server, and on MySQL the instance. */
  id: string;
  /** Changes with the id, and is cheap enough to read at every publish. */
  key: string;
}

const POSTGRES_START = sql`CAST(EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000 AS bigint)`;
/** The clock sequence and the node of a server's UUIDs. The server draws the sequence at random when it starts. */
const MYSQL_INSTANCE = sql`RIGHT(UUID(), 17)`;
let hasher: ReturnType<typeof xxhash> | undefined;

/** Returns the expression for `Identity.key`. It reads no table, so it takes no snapshot on MySQL. */
export function identityKey(db: Session): Fragment {
  return db.isPostgres
    ? sql`concat_ws('/', ${POSTGRES_START}, current_database(), to_regclass('tallymq_txn')::oid)`
    : sql`HEX(CONCAT_WS('/', @@hostname, @@port, @@server_id, DATABASE(), ${MYSQL_INSTANCE}))`;
}

/** @param stamp - for a publish, whose statements must store one. See `Session.stamped`. */
export async function identify(db: Session, stamp = sql`''::text`): Promise<Identity> {
  const [key = "", name = "", start = ""] = await db.row(
    db.isPostgres
      ? sql`SELECT ${identityKey(db)} AS a, current_database() || '.' || relnamespace::regnamespace::text AS b,
          ${POSTGRES_START}::text AS c, ${stamp} AS d FROM pg_class WHERE oid = 'tallymq_txn'::text::regclass`
      : sql`SELECT ${identityKey(db)} AS a, DATABASE() AS b, ${db.text(MYSQL_INSTANCE)} AS c`,
    db.isPostgres ? ["a", "b", "c", "d"] : ["a", "b", "c"],
  );
  const parts = db.isPostgres ? [name, start] : [name, ...(await mysqlServer(db, start))];
  return { name, key, id: (await Promise.all(parts.map(hash))).join("") };
}

/** Returns an id without its instance. */
export function ofServer(id: string): string {
  return id.slice(0, SERVER_ID_DIGITS);
}

/** Returns the hash of an id's instance, or "". Stored data: older clients named no instance. */
export function instanceOf(id: string): string {
  return id.slice(SERVER_ID_DIGITS);
}

/** Returns what the broker compares between the consumers of a group, or undefined on a read-only server. */
export async function describePrimary(db: Session) {
  const setting = db.isPostgres ? sql`upper(current_setting('transaction_read_only'))` : db.text(sql`@@read_only`);
  const [readOnly = ""] = await db.row(sql`SELECT ${setting} AS a`, ["a"]);
  if (isOn(readOnly)) return undefined;
  const { name, id } = await identify(db);
  const rows = await db.rows(
    sql`SELECT ${db.text(sql`producer_group`)} AS a, ${db.text(sql`token`)} AS b, ${db.text(sql`until_ms`)} AS c
      FROM tallymq_relay WHERE owner IN ('server', 'instance') ORDER BY until_ms DESC LIMIT 8`,
    ["a", "b", "c"],
  );
  const servers = rows.map(([row = "", firstTimeMs = "", lastTimeMs = ""]) => ({ row, firstTimeMs, lastTimeMs }));
  return { dialect: db.isPostgres ? "postgresql" : "mysql", name, id: ofServer(id), instance: instanceOf(id), servers };
}

/** Records that this server is the primary now. */
export async function recordServer(db: Session, own: string): Promise<void> {
  await touch(db, "server", serverRow(own));
  if (instanceOf(own)) await touch(db, "instance", instanceRow(own));
}

/** Records for `tallymq doctor` that a check was about another database. */
export async function recordForeign(db: Session, group: string, named: string): Promise<void> {
  await touch(db, "foreign", `foreign ${await hash(group)} ${named}`);
}

/**
 * Returns whether this database is the named one, has been adopted in its place, or is its successor. A successor holds
 * the old server's heartbeats up to the transaction, and no other server was seen beside the old one or before then.
 */
export async function holds(db: Session, own: string, named: string, preparedMs: number): Promise<boolean> {
  // An id without an instance stands for every instance of its server.
  if (own.startsWith(named) || named.startsWith(own)) return true;
  const prepared = db.number(preparedMs);
  const adopted = sql`SELECT 1 FROM tallymq_relay WHERE producer_group = ${`adopted ${named}`} AND until_ms >= ${prepared}`;
  if (await db.exists(adopted)) return true;
  if (own.slice(0, NAME_DIGITS) !== named.slice(0, NAME_DIGITS)) return false;
  const wasPrimary = (kind: string, row: string) => sql`
    SELECT 1 FROM tallymq_relay AS former
    WHERE producer_group = ${row} AND until_ms >= ${db.number(preparedMs - HEARTBEAT_GAP_MS_MAX)}
      AND NOT EXISTS (SELECT 1 FROM tallymq_relay AS later
        WHERE later.owner = ${db.id(kind)} AND later.token > former.until_ms AND later.token <= ${prepared})`;
  if (ofServer(own) === ofServer(named)) return db.exists(wasPrimary("instance", instanceRow(named)));
  return db.exists(sql`${wasPrimary("server", serverRow(named))}
      AND NOT EXISTS (SELECT 1 FROM tallymq_relay AS own
        WHERE own.producer_group = ${serverRow(own)} AND own.token <= former.until_ms)`);
}

/** Returns the server and the instance. The members of a multi-primary cluster are one server, without instances. */
async function mysqlServer(db: Session, instance: string): Promise<string[]> {
  const query = sql`
    SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname', 'port', 'server_uuid', 'server_uid', 'wsrep_on',
      'group_replication_single_primary_mode', 'group_replication_group_name')`;
  const columns = ["Variable_name", "Value"];
  const variables: Record<string, string | undefined> = Object.fromEntries(await db.rows(query, columns));
  let cluster: string | undefined;
  if (variables.wsrep_on === "ON") {
    [, cluster] = await db.row(sql`SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'`, columns);
  } else if (variables.group_replication_single_primary_mode === "OFF") {
    cluster = variables.group_replication_group_name;
  }
  const server = `${variables.hostname}:${variables.port} ${variables.server_uuid ?? variables.server_uid ?? ""}`;
  return cluster ? [cluster] : [server, instance];
}

async function touch(db: Session, kind: string, name: string): Promise<void> {
  const onConflict = db.isPostgres ? sql`ON CONFLICT (producer_group) DO UPDATE SET` : sql`ON DUPLICATE KEY UPDATE`;
  await db.run(sql`
    INSERT INTO tallymq_relay (producer_group, owner, token, until_ms)
    VALUES (${name}, ${db.id(kind)}, ${db.clock}, ${db.clock}) ${onConflict} until_ms = ${db.clock}`);
}

function serverRow(id: string): string {
  return `server ${serverHashes(id)}`;
}

function instanceRow(id: string): string {
  return `instance ${serverHashes(id)} ${instanceOf(id)}`;
}

function serverHashes(id: string): string {
  return `${id.slice(0, NAME_DIGITS)} ${id.slice(NAME_DIGITS, SERVER_ID_DIGITS)}`;
}

async function hash(text: string): Promise<string> {
  hasher ??= xxhash();
  return (await hasher).h64ToString(text);
}

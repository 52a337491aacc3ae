// What the client reads about `tallymq relay`, which moves the rows of tallymq_messages to tallymq_outbox and sends them.
import { type Session, sql } from "./sql.js";

/** What waits for a relay. A field is empty if there is no such row. */
export interface Backlog {
  /** The id of the oldest row of tallymq_messages. */
  readonly oldestMessage: string;
  /** The id of the oldest row that waits in tallymq_outbox. */
  readonly oldestMoved: string;
  /** The producer group of that row. */
  readonly group: string;
  /** Changes whenever a relay works for that group. */
  readonly lease: string;
}

/** Looks at the rows of a service's relay. A relay without `--group` has a group that begins with `relay-`. */
export async function selectBacklog(db: Session, service: string): Promise<Backlog> {
  const [oldestMessage = ""] = await db.row(sql`SELECT CONCAT(MIN(id), '') AS a FROM tallymq_messages`, ["a"]);
  const query = sql`
    SELECT CONCAT(row_id, '') AS a, CONCAT(producer_group, '') AS b,
      (SELECT CONCAT(token, ' ', until_ms) FROM tallymq_relay WHERE producer_group = moved.producer_group) AS c
    FROM tallymq_outbox AS moved
    WHERE refusal IS NULL AND (producer_group = ${service} OR producer_group LIKE 'relay-%')
    ORDER BY row_id LIMIT 1`;
  const [oldestMoved = "", group = "", lease = ""] = await db.row(query, ["a", "b", "c"]);
  return { oldestMessage, oldestMoved, group, lease };
}

/** Returns whether a producer group keeps its sent rows. The table is optional, so it asks the catalog first. */
export async function selectIsKeeping(db: Session, group: string): Promise<boolean> {
  const isReadable = db.isPostgres
    ? sql`SELECT 1 WHERE has_table_privilege(to_regclass('tallymq_keeping'), 'SELECT')`
    : sql`SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'tallymq_keeping'`;
  const isKeeping = sql`SELECT 1 FROM tallymq_keeping WHERE producer_group = ${group} AND keep_ms > 0`;
  return (await db.exists(isReadable)) && (await db.exists(isKeeping));
}

/** Returns the database's URL for the command line, as the database reports it. It has no password and no quote. */
export async function selectUrl(db: Session): Promise<string> {
  // The host is empty on a Unix socket. In the result of USER(), the client's host follows the last at sign.
  const query = db.isPostgres
    ? sql`
      SELECT session_user::text AS a, host(inet_server_addr()) AS b, current_setting('port') AS c,
        current_database()::text AS d,
        (SELECT NULLIF(relnamespace::regnamespace::text, 'public') FROM pg_class WHERE oid = to_regclass('tallymq_txn')) AS e`
    : sql`
      SELECT LEFT(USER(), CHAR_LENGTH(USER()) - LOCATE('@', REVERSE(USER()))) AS a, @@hostname AS b,
        CAST(@@port AS CHAR) AS c, DATABASE() AS d, '' AS e`;
  const [user = "", host = "", port, name = "", schema] = await db.row(query, ["a", "b", "c", "d", "e"]);
  const scheme = db.isPostgres ? "postgresql" : "mysql";
  const address = `${host.includes(":") ? `[${host}]` : host}:${port}`;
  const options = schema ? `?options=${encode(`-csearch_path=${schema}`)}` : "";
  return `${scheme}://${encode(user)}@${address}/${encode(name)}${options}`;
}

function encode(text: string): string {
  return encodeURIComponent(text).replaceAll("'", "%27");
}

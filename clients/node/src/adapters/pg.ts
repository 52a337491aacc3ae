import { check, refuseUnknown } from "../common/settings.js";
import { StatementQueue } from "../tables/statement-queue.js";
import { type Adapter, poolSizeOf } from "./adapter.js";
import { type Borrowed, transact } from "./borrowed.js";

/** Unlike settings and temporary tables, these outlive a ROLLBACK. */
const SESSION_STATE = `
  SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
  UNION ALL SELECT 1 FROM pg_prepared_statements WHERE from_sql`;

interface PoolClient {
  readonly connection?: object;
  query(text: string, values?: string[]): Promise<{ rows: unknown[] }>;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
  release(destroy?: boolean): void;
}

interface Pool<Client> {
  connect(): Promise<Client>;
  /** TypeScript infers `Client` only if both of pg's overloads are here. */
  connect(callback: never): void;
  readonly options?: { max?: number | undefined };
}

interface Options {
  /**
   * Whether a handler gets the pool's own client and no proxy, as a `WeakSet` of clients needs. `RetryLater` and
   * `Postpone` then close the connection. The default is false.
   */
  bareConnection?: boolean;
}

/** Adapts a `Pool` of `pg`. A transaction is a client from `pool.connect()`, after BEGIN. */
export function pgAdapter<Client extends PoolClient>(pool: Pool<Client>, options: Options = {}): Adapter<Client> {
  refuseUnknown(options, ["bareConnection"]);
  const { bareConnection = false } = options;
  check(typeof bareConnection === "boolean", "`bareConnection` must be true or false.");
  check("totalCount" in pool, "`pgAdapter` needs a pool, not a single connection.");
  return {
    discardsBy: "closing",
    mayJoinStatements: true,
    poolSize: poolSizeOf(pool.options?.max),
    connectionOf: (client) => client.connection,
    query: async (client, { text, values }) => (await client.query(text, values)).rows,
    transaction: async (work, isolation) => transact(await borrowFromPg(pool), work, isolation, bareConnection),
  };
}

export async function borrowFromPg<Client extends PoolClient>(pool: Pool<Client>): Promise<Borrowed<Client>> {
  const client = await pool.connect();
  // A lost connection fails the next statement. Without a listener, it would also end the process.
  const ignore = () => {};
  client.on("error", ignore);
  return {
    connection: client,
    async isSessionClean() {
      // A publish that the failed handler has left behind may have a statement in flight.
      const { rows } = await StatementQueue.of(client.connection ?? client).run(() => client.query(SESSION_STATE));
      return rows.length === 0;
    },
    begin: (isolation) => client.query(isolation ? `BEGIN ISOLATION LEVEL ${isolation}` : "BEGIN"),
    release() {
      client.off("error", ignore);
      client.release();
    },
    destroy: () => client.release(true),
  };
}

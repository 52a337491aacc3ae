import { check } from "../common/settings.js";
import { type Adapter, poolSizeOf } from "./adapter.js";
import { type Borrowed, transact } from "./borrowed.js";

/** The statements that a ROLLBACK undoes completely, unless they have `OUTLIVES_ROLLBACK`. */
const TRANSACTIONAL = /^\s*(?:SELECT|INSERT|UPDATE|DELETE|REPLACE|WITH|SAVEPOINT|RELEASE|ROLLBACK\s+TO)\b/i;
/** A named lock, an assignment to a user variable, or a further statement. */
const OUTLIVES_ROLLBACK = /GET_LOCK|:=|INTO\s+@|;\s*\S/i;

interface PoolConnection {
  query(text: string, values?: string[]): Promise<[unknown, unknown]>;
  release(): void;
  destroy(): void;
}

interface Pool<Connection> {
  getConnection(): Promise<Connection>;
  readonly pool?: { config: { connectionLimit?: number | undefined } };
}

/** Adapts a pool of `mysql2/promise`. A transaction is a connection from the pool, after `beginTransaction()`. */
export function mysql2Adapter<Connection extends PoolConnection>(pool: Pool<Connection>): Adapter<Connection> {
  check(
    "getConnection" in pool && !("promise" in pool),
    "`mysql2Adapter` needs a pool of `mysql2/promise`, not a single connection or a pool with callbacks.",
  );
  return {
    discardsBy: "closing",
    poolSize: poolSizeOf(pool.pool?.config.connectionLimit),
    query: async (connection, { text, values }) => (await connection.query(text, values))[0],
    transaction: async (work, isolation) => transact(await borrow(pool), work, isolation),
  };
}

async function borrow<Connection extends PoolConnection>(pool: Pool<Connection>): Promise<Borrowed<Connection>> {
  const connection = await pool.getConnection();
  let isClean = true;
  return {
    connection,
    // MySQL cannot list a session's locks, settings and temporary tables, and a reset would undo the pool's own set-up.
    isSessionClean: async () => isClean,
    noteStatement(statement) {
      const text = String(Object(statement).sql ?? statement);
      isClean &&= TRANSACTIONAL.test(text) && !OUTLIVES_ROLLBACK.test(text);
    },
    async begin(isolation) {
      if (isolation) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolation}`);
      await connection.query("BEGIN");
    },
    release: () => connection.release(),
    destroy: () => connection.destroy(),
  };
}

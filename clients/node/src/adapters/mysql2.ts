import { check } from "../common/settings.js";
import type { Adapter } from "./adapter.js";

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
    poolSize: pool.pool?.config.connectionLimit,
    query: async (connection, { text, values }) => (await connection.query(text, values))[0],
    async transaction(work, isolation) {
      const connection = await pool.getConnection();
      try {
        if (isolation) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolation}`);
        await connection.query("BEGIN");
        await work(connection);
        await connection.query("COMMIT");
      } catch (error) {
        // Closing rolls back. After a ROLLBACK, a late statement of the failed work would commit by itself.
        connection.destroy();
        throw error;
      }
      connection.release();
    },
  };
}

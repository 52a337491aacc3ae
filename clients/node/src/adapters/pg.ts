import { check } from "../common/settings.js";
import type { Adapter } from "./adapter.js";

interface PoolClient {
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

/** Adapts a `Pool` of `pg`. A transaction is a client from `pool.connect()`, after BEGIN. */
export function pgAdapter<Client extends PoolClient>(pool: Pool<Client>): Adapter<Client> {
  check("totalCount" in pool, "`pgAdapter` needs a pool, not a single connection.");
  return {
    poolSize: pool.options?.max,
    query: async (client, { text, values }) => (await client.query(text, values)).rows,
    async transaction(work, isolation) {
      const client = await pool.connect();
      // A lost connection fails the next statement. Without a listener, it would also end the process.
      const ignore = () => {};
      client.on("error", ignore);
      try {
        await client.query(isolation ? `BEGIN ISOLATION LEVEL ${isolation}` : "BEGIN");
        await work(client);
        await client.query("COMMIT");
      } catch (error) {
        // Closing rolls back. After a ROLLBACK, a late statement of the failed work would commit by itself.
        client.release(true);
        throw error;
      }
      client.off("error", ignore);
      client.release();
    },
  };
}

import { check } from "../common/settings.js";
import type { Adapter, Isolation } from "./adapter.js";

/** A member that only a pool has, in node-postgres, mysql2 and Postgres.js. */
const POOL_MEMBERS = ["totalCount", "getConnection", "begin"];

interface Database<Tx> {
  transaction(work: (tx: Tx) => Promise<void>, config?: { isolationLevel: Isolation }): Promise<unknown>;
  /** The driver's pool or connection. The pool of node-postgres tells its size. */
  readonly $client?: unknown;
}

/**
 * Adapts Drizzle on node-postgres or mysql2. A transaction is the argument of `db.transaction`'s callback.
 *
 * @param sql - the `sql` that `drizzle-orm` exports
 * @throws TallyError if `db` is not on a pool
 */
export function drizzleAdapter<Query, Tx extends { execute(query: Query): PromiseLike<unknown> }>(
  db: Database<Tx>,
  sql: (strings: TemplateStringsArray, ...values: string[]) => Query,
): Adapter<Tx> {
  check(
    POOL_MEMBERS.some((member) => member in Object(db.$client)),
    "`drizzleAdapter` needs Drizzle on a pool. On a single connection, the client's transactions would commit yours.",
  );
  return {
    poolSize: (db.$client as { options?: { max?: number } } | undefined)?.options?.max,
    async query(tx, { strings, values }) {
      // Drizzle returns the driver's own result.
      const result = await tx.execute(sql(strings, ...values));
      if (!Array.isArray(result)) return (result as { rows: unknown }).rows;
      return Array.isArray(result[0]) ? result[0] : result;
    },
    transaction: (work, isolationLevel) => db.transaction(work, isolationLevel && { isolationLevel }),
  };
}

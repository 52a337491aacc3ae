import type { Adapter, Isolation } from "./adapter.js";

interface Database<Tx> {
  transaction(work: (tx: Tx) => Promise<void>, config?: { isolationLevel: Isolation }): Promise<unknown>;
  /** The pool of node-postgres has its size here. */
  readonly $client?: unknown;
}

/**
 * Adapts Drizzle on node-postgres or mysql2. A transaction is the argument of `db.transaction`'s callback.
 *
 * @param sql - the `sql` that `drizzle-orm` exports
 */
export function drizzleAdapter<Query, Tx extends { execute(query: Query): PromiseLike<unknown> }>(
  db: Database<Tx>,
  sql: (strings: TemplateStringsArray, ...values: string[]) => Query,
): Adapter<Tx> {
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

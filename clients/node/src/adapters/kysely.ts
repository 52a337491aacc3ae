import type { Adapter, Isolation } from "./adapter.js";

interface TransactionBuilder<Tx> {
  setIsolationLevel(isolation: Isolation): TransactionBuilder<Tx>;
  execute(work: (tx: Tx) => Promise<void>): Promise<unknown>;
}

/**
 * Adapts Kysely. A transaction is the argument of `db.transaction().execute`'s callback.
 *
 * @param sql - the `sql` that `kysely` exports
 */
export function kyselyAdapter<Executor, Tx extends Executor>(
  db: { transaction(): TransactionBuilder<Tx> },
  sql: (strings: TemplateStringsArray, ...values: string[]) => { execute(tx: Executor): Promise<{ rows: unknown }> },
): Adapter<Tx> {
  return {
    query: async (tx, { strings, values }) => (await sql(strings, ...values).execute(tx)).rows,
    transaction: (work, isolation) =>
      (isolation ? db.transaction().setIsolationLevel(isolation) : db.transaction()).execute(work),
  };
}

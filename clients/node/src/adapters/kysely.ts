import { type Adapter, type Isolation, lateStatement } from "./adapter.js";

interface TransactionBuilder<Tx> {
  setIsolationLevel(isolation: Isolation): TransactionBuilder<Tx>;
  execute(work: (tx: Tx) => Promise<void>): Promise<unknown>;
}

interface Extensible<Tx> {
  withPlugin(plugin: {
    transformQuery(query: { node: unknown; queryId?: unknown }): unknown;
    transformResult(answer: { result: unknown; queryId?: unknown }): Promise<unknown>;
  }): Tx;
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
  // Only recent versions of Kysely refuse a statement after the transaction's end.
  async function runGuarded(tx: Tx, work: (tx: Tx) => Promise<void>): Promise<void> {
    let hasEnded = false;
    /** The id of the latest statement, until its result has come. */
    let unanswered: unknown;
    const guarded = (tx as Extensible<Tx>).withPlugin({
      transformQuery({ node, queryId }) {
        if (hasEnded) throw lateStatement();
        unanswered = queryId;
        return node;
      },
      async transformResult({ result, queryId }) {
        if (queryId === unanswered) unanswered = undefined;
        return result;
      },
    });
    // COMMIT and ROLLBACK would overtake the statements in Kysely's queue.
    const waitBehindQueue = () => sql`SELECT 1`.execute(tx);
    try {
      await work(guarded);
    } catch (error) {
      hasEnded = true;
      await waitBehindQueue().catch(() => {});
      throw error;
    }
    hasEnded = true;
    if (unanswered) await waitBehindQueue();
  }
  return {
    mayJoinStatements: true,
    query: async (tx, { strings, values }) => (await sql(strings, ...values).execute(tx)).rows,
    transaction(work, isolation) {
      if (isolation) return db.transaction().setIsolationLevel(isolation).execute(work);
      return db.transaction().execute((tx) => runGuarded(tx, work));
    },
  };
}

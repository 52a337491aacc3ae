import { refuseSecondTransaction } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { type Adapter, type Isolation, lateStatement } from "./adapter.js";
import { intercept, type Method, wrapMethod } from "./wrapping.js";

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
  for (const name of ["transaction", "startTransaction"]) {
    wrapMethod(db, name, (create) => watchBuilder(db, create() as object, false));
  }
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
    orm: db,
    mayJoinStatements: true,
    query: async (tx, { strings, values }) => (await sql(strings, ...values).execute(tx)).rows,
    transaction(work, isolation) {
      if (isolation) return db.transaction().setIsolationLevel(isolation).execute(work);
      return db.transaction().execute((tx) => runGuarded(tx, work));
    },
  };
}

/** Returns a builder whose `execute` is refused in a handler, and tracks its callback, unless it is read-only. */
function watchBuilder(db: object, builder: object, isReadOnly: boolean): object {
  const executeWritable = async (execute: Method, [work, ...options]: unknown[]) => {
    refuseSecondTransaction(db);
    return execute(tracked(db, work), ...options);
  };
  return intercept(builder, (name, method, parameters) => {
    if (name === "execute" && !isReadOnly) return executeWritable(method, parameters);
    const result = method(...parameters);
    // Each setter returns a new builder.
    if (name === "setAccessMode") return watchBuilder(db, result as object, parameters[0] === "read only");
    return name === "setIsolationLevel" ? watchBuilder(db, result as object, isReadOnly) : result;
  });
}

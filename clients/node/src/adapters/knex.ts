import { forbiddingCallOf, type HandlerCall } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { NoTransaction } from "../tables/failures.js";
import { type Adapter, type Isolation, poolSizeOf, runToEnd } from "./adapter.js";
import { wrapMethod } from "./wrapping.js";

interface Knex<Trx> {
  transaction(work: (trx: Trx) => Promise<void>, config?: { isolationLevel?: Isolation }): Promise<unknown>;
  readonly client?: { config?: { pool?: { max?: number } } };
}

interface Transaction {
  raw(text: string, values: string[]): PromiseLike<unknown>;
  isCompleted?(): boolean;
  readonly client?: object;
  readonly parentTransaction?: Transaction;
}

interface Query {
  readonly sql: string;
  readonly method?: string;
  /** Knex documents this id of the query's transaction. */
  readonly __knexTxId?: string;
}

/** Node.js warns of an emitter with many listeners, and tests may adapt one instance many times. */
const watched = new WeakSet<object>();
/** The ids of a handler's read-only transactions. On MySQL, one statement sets that mode, and the next is a BEGIN. */
const readOnlyIds = new WeakMap<HandlerCall, Set<string | undefined>>();

/** Adapts Knex on pg or mysql2. A transaction is the argument of `knex.transaction`'s callback, or its result. */
export function knexAdapter<Trx extends Transaction>(knex: Knex<Trx>): Adapter<Trx> {
  const events = knex as { on?(event: "query", listener: (query: Query) => void): unknown };
  if (!watched.has(knex)) {
    // The event also shows the transactions of `batchInsert` and `transactionProvider`.
    events.on?.("query", (query) => refuseWritableBegin(knex, query));
    watched.add(knex);
  }
  wrapMethod(knex, "transaction", (open, [work, config]) => {
    // Without a callback, the config comes first.
    if (Object(config ?? work).readOnly) return open(work, config);
    // After a refusal in the event, Knex would still run the callback, and the stack would not name the caller.
    const call = forbiddingCallOf(knex);
    return call ? Promise.reject(call.refuseSecondTransaction()) : open(tracked(knex, work), config);
  });
  return {
    orm: knex,
    discardsBy: "termination",
    mayJoinStatements: true,
    poolSize: poolSizeOf(knex.client?.config?.pool?.max),
    connectionOf,
    async query(trx, { strings, values }) {
      // Knex's own refusal has no code, and would count as a lost connection.
      if (trx.isCompleted?.()) throw new NoTransaction();
      // Knex returns the driver's own result.
      const result = await trx.raw(strings.join("?"), values);
      return Array.isArray(result) ? result[0] : (result as { rows: unknown }).rows;
    },
    transaction: (work, isolationLevel) => runToEnd((run) => knex.transaction(run, { isolationLevel }), work),
  };
}

/** After an error here, Knex refuses each statement of that transaction. */
function refuseWritableBegin(knex: object, { sql, method, __knexTxId: id }: Query): void {
  // Knex's own BEGIN has no method.
  if (method || !/^(?:BEGIN|SET TRANSACTION)\b/.test(sql)) return;
  const call = forbiddingCallOf(knex);
  if (!call) return;
  const readOnly = readOnlyIds.getOrInsert(call, new Set());
  if (sql.includes("READ ONLY")) readOnly.add(id);
  if (!readOnly.has(id)) throw call.refuseSecondTransaction();
}

/** Each nested transaction has a client of its own, on its parent's connection. */
function connectionOf({ client, parentTransaction }: Transaction): object | undefined {
  return parentTransaction ? connectionOf(parentTransaction) : client;
}

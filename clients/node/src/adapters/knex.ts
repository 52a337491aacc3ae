import { refuseSecondTransaction } from "../common/handler-call.js";
import { NoTransaction } from "../tables/failures.js";
import { type Adapter, type Isolation, poolSizeOf, runToEnd } from "./adapter.js";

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
}

/** Node.js warns of an emitter with many listeners, and tests may adapt one instance many times. */
const watched = new WeakSet<object>();

/** Adapts Knex on pg or mysql2. A transaction is the argument of `knex.transaction`'s callback, or its result. */
export function knexAdapter<Trx extends Transaction>(knex: Knex<Trx>): Adapter<Trx> {
  const events = knex as { on?(event: "query", listener: (query: Query) => void): unknown };
  if (!watched.has(knex)) {
    events.on?.("query", ({ sql, method }) => {
      // Knex's own BEGIN has no method. After an error here, Knex refuses each statement of that transaction.
      if (!method && /^(?:BEGIN|SET TRANSACTION)\b/.test(sql)) refuseSecondTransaction(knex);
    });
    watched.add(knex);
  }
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

/** Each nested transaction has a client of its own, on its parent's connection. */
function connectionOf({ client, parentTransaction }: Transaction): object | undefined {
  return parentTransaction ? connectionOf(parentTransaction) : client;
}

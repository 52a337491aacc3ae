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

/** Adapts Knex on pg or mysql2. A transaction is the argument of `knex.transaction`'s callback, or its result. */
export function knexAdapter<Trx extends Transaction>(knex: Knex<Trx>): Adapter<Trx> {
  return {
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

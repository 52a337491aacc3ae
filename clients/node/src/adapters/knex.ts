import { type Adapter, type Isolation, poolSizeOf } from "./adapter.js";

interface Knex<Trx> {
  transaction(work: (trx: Trx) => Promise<void>, config?: { isolationLevel?: Isolation }): Promise<unknown>;
  readonly client?: { config?: { pool?: { max?: number } } };
}

/** Adapts Knex on pg or mysql2. A transaction is the argument of `knex.transaction`'s callback, or its result. */
export function knexAdapter<Trx extends { raw(text: string, values: string[]): PromiseLike<unknown> }>(
  knex: Knex<Trx>,
): Adapter<Trx> {
  return {
    poolSize: poolSizeOf(knex.client?.config?.pool?.max),
    async query(trx, { strings, values }) {
      // Knex returns the driver's own result.
      const result = await trx.raw(strings.join("?"), values);
      return Array.isArray(result) ? result[0] : (result as { rows: unknown }).rows;
    },
    async transaction(work, isolationLevel) {
      let worked: Promise<void> | undefined;
      const run = (trx: Trx) => {
        worked = work(trx);
        return worked;
      };
      await knex.transaction(run, { isolationLevel });
      // A handler's own `trx.commit()` or `trx.rollback()` ends Knex's wait, as if the work had succeeded.
      await worked;
    },
  };
}

import type { Adapter, Isolation } from "./adapter.js";

const LEVELS = { "read committed": "READ COMMITTED", "read uncommitted": "READ UNCOMMITTED" } as const;

interface DataSource<Manager> {
  readonly manager: Manager;
  readonly options: { type: string; poolSize?: number | undefined; extra?: { max?: number; connectionLimit?: number } };
  transaction(work: (manager: Manager) => Promise<void>): Promise<unknown>;
  transaction(isolation: Uppercase<Isolation>, work: (manager: Manager) => Promise<void>): Promise<unknown>;
}

/** Adapts a `DataSource` of TypeORM. A transaction is an `EntityManager`, as in `dataSource.transaction`'s callback. */
export function typeormAdapter<Manager extends { query(text: string, values: string[]): Promise<unknown> }>(
  dataSource: DataSource<Manager>,
): Adapter<Manager> {
  const { extra, poolSize } = dataSource.options;
  return {
    poolSize: extra?.max ?? extra?.connectionLimit ?? poolSize,
    async query(manager, { text, values }) {
      // For UPDATE and DELETE on PostgreSQL, TypeORM returns the rows and their count.
      const result = await manager.query(text, values);
      return Array.isArray(result) && Array.isArray(result[0]) ? result[0] : result;
    },
    transaction: (work, isolation) =>
      isolation ? dataSource.transaction(LEVELS[isolation], work) : dataSource.transaction(work),
  };
}

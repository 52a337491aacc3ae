import { tracked } from "../common/open-transactions.js";
import { check, refuseUnknown } from "../common/settings.js";
import { type Adapter, type Isolation, poolSizeOf } from "./adapter.js";
import { guard, outsideHandler, runnerOf } from "./typeorm-guard.js";
import { wrapMethod } from "./wrapping.js";

const LEVELS = { "read committed": "READ COMMITTED", "read uncommitted": "READ UNCOMMITTED" } as const;

interface DataSource<Manager> {
  readonly manager: Manager;
  readonly options: { type: string; poolSize?: number | undefined; extra?: { max?: number; connectionLimit?: number } };
  transaction(work: (manager: Manager) => Promise<void>): Promise<unknown>;
  transaction(isolation: Uppercase<Isolation>, work: (manager: Manager) => Promise<void>): Promise<unknown>;
}

interface Options {
  /** The function of `typeorm-transactional`. It opens a handler's transaction, so that `@Transactional()` joins it. */
  runInTransaction?: (work: () => Promise<void>) => Promise<unknown>;
}

/** Adapts a `DataSource` of TypeORM. A transaction is an `EntityManager`, as in `dataSource.transaction`'s callback. */
export function typeormAdapter<Manager extends { query(text: string, values: string[]): Promise<unknown> }>(
  dataSource: DataSource<Manager>,
  options: Options = {},
): Adapter<Manager> {
  refuseUnknown(options, ["runInTransaction"]);
  const { runInTransaction } = options;
  const { extra, poolSize } = dataSource.options;
  wrapMethod(dataSource, "transaction", (open, parameters) =>
    open(...parameters.map((each) => tracked(dataSource, each))),
  );
  const open: Adapter<Manager>["transaction"] = (work, isolation) => {
    if (isolation) return dataSource.transaction(LEVELS[isolation], work);
    if (!runInTransaction) {
      return dataSource.transaction((manager) => guard({ runner: runnerOf(manager) }, () => work(manager)));
    }
    return runInTransaction(async () => {
      const { manager } = dataSource;
      const runner = runnerOf(manager);
      check(
        runner !== undefined,
        "`runInTransaction` has opened no transaction on this data source. Pass it to `addTransactionalDataSource`.",
      );
      await guard({ runner, guardsPool: true }, () => work(manager));
    });
  };
  return {
    discardsBy: "termination",
    mayJoinStatements: true,
    poolSize: poolSizeOf(extra?.max ?? extra?.connectionLimit ?? poolSize),
    orm: dataSource,
    // With typeorm-transactional, `manager` is that of the caller's transaction.
    isInTransaction: () => runnerOf(dataSource.manager)?.isTransactionActive ?? false,
    isPool: (manager) => !runnerOf(manager),
    connectionOf: runnerOf,
    async query(manager, { text, values }) {
      // For UPDATE and DELETE on PostgreSQL, TypeORM returns the rows and their count.
      const result = await manager.query(text, values);
      return Array.isArray(result) && Array.isArray(result[0]) ? result[0] : result;
    },
    transaction: (work, isolation) => outsideHandler(() => open(work, isolation)),
  };
}

import { type Adapter, runToEnd } from "./adapter.js";
import { guard, outsideHandler, runnerOf } from "./typeorm-guard.js";

const UNGUARDED_DRIZZLE =
  "Under `transactionHost`, Drizzle's transactions bypass the adapter. A handler's write after its failure commits by " +
  "itself, and a failed BEGIN costs a connection. To prevent both, pass `tx` to your services instead.";

/** The `TransactionHost` of `@nestjs-cls/transactional`. */
export interface TransactionHost {
  readonly tx: unknown;
  withTransaction(work: () => Promise<void>): Promise<unknown>;
  withoutTransaction(work: () => Promise<unknown>): Promise<unknown>;
}

interface ClsService {
  isActive(): boolean;
  run(options: { ifNested: "inherit" }, work: () => Promise<void>): Promise<void>;
}

/** Lets the host open each handler's transaction, so that `@Transactional()` joins it. */
export function joinHost<Tx>(adapter: Adapter<Tx>, host: TransactionHost): Adapter<Tx> {
  const join = joinerOf(host);
  return {
    // The host returns a handler's connection to the pool, whatever the adapter would do.
    discardsBy: adapter.discardsBy === "closing" ? undefined : adapter.discardsBy,
    mayJoinStatements: adapter.mayJoinStatements,
    poolSize: adapter.poolSize,
    // Outside a transaction, `tx` is the ORM itself.
    startWarning: "$client" in Object(host.tx) ? UNGUARDED_DRIZZLE : adapter.startWarning,
    connectionOf: (tx) => adapter.connectionOf?.(tx),
    query: (tx, statement) => adapter.query(tx, statement),
    transaction(work, isolation, warn) {
      if (isolation) return adapter.transaction(work, isolation);
      const open = (run: typeof work) =>
        host.withTransaction(() => {
          const tx = host.tx as Tx;
          // At the end, the host puts the pool into the context that opened the transaction, and a late write would
          // commit. A context that has only joined keeps the ended transaction.
          return join(() => guard({ runner: runnerOf(tx), warn }, () => run(tx)));
        });
      // The handler must not join a transaction of the code that has registered it.
      return outsideHandler(() => host.withoutTransaction(() => runToEnd(open, work)));
    },
  };
}

/** Returns a function that runs work in a copy of the current context. */
function joinerOf(host: TransactionHost): (work: () => Promise<void>) => Promise<void> {
  const cls = findClsService();
  return async (work) => {
    // A joined call of the host does the same, but warns each time if it has `defaultTxOptions`.
    if (cls?.isActive()) await cls.run({ ifNested: "inherit" }, work);
    else await host.withTransaction(work);
  };
}

function findClsService(): ClsService | undefined {
  try {
    return require("nestjs-cls").ClsServiceManager.getClsService();
  } catch {
    return undefined;
  }
}

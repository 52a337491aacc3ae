import { type Adapter, runToEnd } from "./adapter.js";
import { guardRunner, runnerOf } from "./typeorm-guard.js";

const UNGUARDED_DRIZZLE =
  "Under `transactionHost`, Drizzle's transactions bypass the adapter. A handler's write after its failure commits by " +
  "itself, and a failed BEGIN costs a connection. To prevent both, pass `tx` to your services instead.";

/** The `TransactionHost` of `@nestjs-cls/transactional`. */
export interface TransactionHost {
  readonly tx: unknown;
  withTransaction(work: () => Promise<void>): Promise<unknown>;
  withoutTransaction(work: () => Promise<unknown>): Promise<unknown>;
}

/** Lets the host open each handler's transaction, so that `@Transactional()` joins it. */
export function joinHost<Tx>(adapter: Adapter<Tx>, host: TransactionHost): Adapter<Tx> {
  async function run(work: (tx: Tx) => Promise<void>): Promise<void> {
    const tx = host.tx as Tx;
    // At the end, the host puts the pool into the context that opened the transaction, and a late write would commit.
    // A context that has only joined keeps the ended transaction.
    await host.withTransaction(() => guardRunner(runnerOf(tx), () => work(tx)));
  }
  const open = (work: (tx: Tx) => Promise<void>) => host.withTransaction(() => run(work));
  return {
    poolSize: adapter.poolSize,
    // Outside a transaction, `tx` is the ORM itself.
    startWarning: "$client" in Object(host.tx) ? UNGUARDED_DRIZZLE : adapter.startWarning,
    query: (tx, statement) => adapter.query(tx, statement),
    transaction(work, isolation) {
      if (isolation) return adapter.transaction(work, isolation);
      // The handler must not join a transaction of the code that has registered it.
      return host.withoutTransaction(() => runToEnd(open, work));
    },
  };
}

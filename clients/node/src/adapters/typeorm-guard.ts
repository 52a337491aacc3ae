// TypeORM accepts statements until its ROLLBACK has been answered, and those commit by themselves. A subscriber of the
// data source refuses them.
import { AsyncLocalStorage } from "node:async_hooks";
import { lateStatement } from "./adapter.js";

interface QueryRunner {
  readonly isTransactionActive: boolean;
  /** Named `connection` before TypeORM 1. */
  readonly dataSource?: { subscribers: unknown[] };
  readonly connection: { subscribers: unknown[] };
  query(text: string): Promise<unknown>;
  rollbackTransaction(): Promise<void>;
}

const failedRunners = new WeakMap<QueryRunner, { hasSentRollback: boolean }>();
const attempts = new AsyncLocalStorage<{ hasFailed: boolean }>();

const subscriber = {
  beforeQuery({ queryRunner, query }: { queryRunner: QueryRunner; query: string }): void {
    const failed = failedRunners.get(queryRunner);
    if (failed && query === "ROLLBACK") failed.hasSentRollback = true;
    if (/^ROLLBACK/.test(query)) return;
    if (attempts.getStore()?.hasFailed) throw lateStatement();
    // The application's subscribers may still run statements before and after the rollback.
    if (!failed || !queryRunner.isTransactionActive) return;
    if (failed.hasSentRollback || query === "COMMIT") throw lateStatement();
  },
};

/** Returns undefined unless `tx` is the entity manager of a transaction. */
export function runnerOf(tx: unknown): QueryRunner | undefined {
  return (tx as { queryRunner?: QueryRunner }).queryRunner;
}

/** Runs the work. If it fails, this rolls back the runner's transaction, and refuses its later statements. */
export async function guardRunner(runner: QueryRunner | undefined, work: () => Promise<void>): Promise<void> {
  try {
    await work();
  } catch (error) {
    if (runner) await rollBack(runner);
    throw error;
  }
}

/** Refuses all statements of the work once it has failed, because typeorm-transactional would give them the pool. */
export async function guardContext(work: () => Promise<void>): Promise<void> {
  const attempt = { hasFailed: false };
  try {
    await attempts.run(attempt, work);
  } catch (error) {
    attempt.hasFailed = true;
    throw error;
  }
}

async function rollBack(runner: QueryRunner): Promise<void> {
  // Initializing a data source replaces its list, so the adapter cannot subscribe just once.
  const { subscribers } = runner.dataSource ?? runner.connection;
  if (!subscribers.includes(subscriber)) subscribers.push(subscriber);
  failedRunners.set(runner, { hasSentRollback: false });
  try {
    // With a nested transaction open, TypeORM would undo only that, and leave the rest to the connection's next user.
    while (runner.isTransactionActive) await runner.rollbackTransaction();
  } catch {
    // A savepoint is missing, or the connection is lost.
    await runner.query("ROLLBACK").catch(() => {});
  }
}

// The transactions of an ORM whose callbacks the current async context descends from.
import { AsyncLocalStorage } from "node:async_hooks";
import { Callback } from "./callback.js";

interface Open {
  readonly orm: object;
  readonly tx: unknown;
  readonly callback: Callback;
}

/** The innermost transaction is the last. */
const transactions = new AsyncLocalStorage<readonly Open[]>({ defaultValue: [] });
/** The transactions whose callbacks have ended. Prisma, Drizzle and Kysely do not show that themselves. */
const ended = new WeakSet<object>();

/** Returns a replacement for the callback of a transaction, which makes that transaction known to its async context. */
export function tracked(orm: object, work: unknown): unknown {
  if (typeof work !== "function") return work;
  return (tx: object) => {
    const callback = new Callback();
    // Without the filter, a loop that starts each transaction from the one before would keep them all.
    const outer = transactions.getStore()?.filter(isOpen) ?? [];
    return transactions.run([...outer, { orm, tx, callback }], () => {
      const result = callOrReject(() => work(tx));
      // Given no promise, Knex waits for `commit()` or `rollback()`, and a promise would make it commit at once.
      if ("isCompleted" in tx && typeof Object(result).then !== "function") return result;
      return callback.finish(Promise.resolve(result)).finally(() => ended.add(tx));
    });
  };
}

/** Returns the callback of the ORM's innermost transaction that is open in the caller's async context. */
export function openCallbackOf(orm: object | undefined): Callback | undefined {
  return transactions.getStore()?.findLast((each) => each.orm === orm && isOpen(each))?.callback;
}

/** Runs the work in an async context that has no open transaction. */
export function outsideTransactions<T>(work: () => T): T {
  return transactions.run([], work);
}

/** Returns whether a transaction is known to have ended. Knex and TypeORM also show a commit by hand. */
export function hasEnded(tx: unknown): boolean {
  const { isCompleted, queryRunner } = Object(tx);
  if (ended.has(tx as object)) return true;
  if (typeof isCompleted === "function") return isCompleted.call(tx) === true;
  return queryRunner?.isTransactionActive === false;
}

function isOpen({ tx, callback }: Open): boolean {
  return callback.isRunning && !hasEnded(tx);
}

function callOrReject(work: () => unknown): unknown {
  try {
    return work();
  } catch (error) {
    return Promise.reject(error);
  }
}

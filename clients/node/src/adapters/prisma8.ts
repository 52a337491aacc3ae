import { setTimeout } from "node:timers/promises";
import { forbiddingCallOf, type HandlerCall } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { check } from "../common/settings.js";
import { now } from "../common/time.js";
import { TallyError } from "../errors.js";
import { isAborted, isReadOnly, isSuspended } from "../tables/failures.js";
import type { Adapter, Statement } from "./adapter.js";
import { LEVELS } from "./prisma.js";
import { wrapMethod } from "./wrapping.js";

const TEXT = { codecId: "pg/text@1", nullable: true } as const;
/** Shorter than the wait for a timed-out handler's connection, so that the handler's session can still be ended. */
const SUSPENDED_MS_MAX = 3_000;
const SUSPENDED_PAUSE_MS = 2;
const SUSPENDED =
  "Prisma has refused a statement of TallyMQ for 3 s, because a nested transaction or a write with nested relations " +
  "is running. Await that first, or publish through the nested transaction's own `tx`.";

/** The last statement that waits for each suspended transaction. They go in turn, so that publishes keep their order. */
const lastWaiting = new WeakMap<object, Promise<unknown>>();

interface Buildable {
  build(): unknown;
}

interface Transaction {
  readonly raw: {
    sql(
      strings: TemplateStringsArray,
      ...values: string[]
    ): { returnsRow(columns: Record<string, typeof TEXT>): Buildable; affectedCount(): Buildable };
  };
  /** Stands for the transaction, also behind a proxy. */
  readonly orm: object;
  query(plan: never): PromiseLike<unknown>;
  execute(plan: never): PromiseLike<unknown>;
}

type Work = (tx: Transaction) => unknown;

interface Client<Tx> {
  transaction(
    work: (tx: Tx) => Promise<void>,
    options: { timeout: null; isolationLevel?: (typeof LEVELS)[keyof typeof LEVELS] },
  ): Promise<unknown>;
}

/** Adapts a client of Prisma 8, from `@prisma/orm-postgres`. A transaction is the argument of `db.transaction`'s callback. */
export function prisma8Adapter<Tx extends Transaction>(db: Client<Tx>): Adapter<Tx> {
  check("raw" in Object(db), "`prisma8Adapter` needs a client of Prisma 8. For a `PrismaClient`, use `prismaAdapter`.");
  wrapMethod(db, "transaction", (open, [work, options]) => {
    const call = forbiddingCallOf(db);
    return open(call ? readingOnly(call, work as Work) : tracked(db, work), options);
  });
  return {
    orm: db,
    discardsBy: "termination",
    query: sendWhenAccepted,
    // The timeout that the application has chosen for its requests would fail a slow handler.
    transaction: (work, isolation) =>
      db.transaction(work, isolation ? { timeout: null, isolationLevel: LEVELS[isolation] } : { timeout: null }),
  };
}

/**
 * Returns the callback for a handler's second transaction. Prisma has no option for a read-only transaction, so the
 * adapter makes each one read-only, and the database refuses its first write.
 */
function readingOnly(call: HandlerCall, work: Work): Work {
  return async (tx) => {
    const makeReadOnly = () => tx.execute(tx.raw.sql`SET TRANSACTION READ ONLY`.affectedCount().build() as never);
    await makeReadOnly();
    let result: unknown;
    try {
      result = await work(tx);
    } catch (cause) {
      throw isReadOnly(cause) || isAborted(cause) ? call.refuseSecondTransaction({ cause }) : cause;
    }
    try {
      // If the callback has caught the error of a write, the transaction is aborted, and any statement shows that.
      await makeReadOnly();
    } catch (cause) {
      throw isAborted(cause) ? call.refuseSecondTransaction({ cause }) : cause;
    }
    return result;
  };
}

/** A write with nested relations runs in a savepoint, so it may suspend `tx` for a moment beside a publish. */
async function sendWhenAccepted(tx: Transaction, statement: Statement): Promise<unknown> {
  check(Boolean(tx.raw), "Pass the argument of `db.transaction`'s callback itself, and not its `orm` or `sql`.");
  const { orm } = tx;
  const deadline = now() + SUSPENDED_MS_MAX;
  try {
    if (!lastWaiting.has(orm)) return await send(tx, statement);
  } catch (error) {
    if (!isSuspended(error)) throw error;
  }
  const result = Promise.allSettled([lastWaiting.get(orm)]).then(() => retry(tx, statement, deadline));
  lastWaiting.set(orm, result);
  try {
    return await result;
  } finally {
    if (lastWaiting.get(orm) === result) lastWaiting.delete(orm);
  }
}

async function retry(tx: Transaction, statement: Statement, deadline: number): Promise<unknown> {
  for (;;) {
    try {
      return await send(tx, statement);
    } catch (cause) {
      if (!isSuspended(cause)) throw cause;
      if (now() > deadline) throw new TallyError(SUSPENDED, { cause });
    }
    // Prisma has no event for the end of a savepoint.
    await setTimeout(SUSPENDED_PAUSE_MS);
  }
}

function send(tx: Transaction, { strings, values, columns }: Statement): PromiseLike<unknown> {
  const statement = tx.raw.sql(strings, ...values);
  if (!columns) return tx.execute(statement.affectedCount().build() as never);
  const row = Object.fromEntries(columns.map((name) => [name, TEXT]));
  return tx.query(statement.returnsRow(row).build() as never);
}

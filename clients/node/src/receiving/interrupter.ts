import { AsyncResource } from "node:async_hooks";
import { describe, type Problems } from "../common/problems.js";
import { check } from "../common/settings.js";
import { now, within } from "../common/time.js";
import type { Database } from "../tables/database.js";
import { explain } from "../tables/failures.js";
import { type TransactionState, unmark } from "../tables/mark.js";
import { Fragment, type Session, sql } from "../tables/sql.js";

/** A connection that does not answer in this time is taken to run a statement of the handler. */
const BUSY_AFTER_MS = 200;
const INTERRUPT_MS_MAX = 5_000;
const UNSAFE_ADAPTER =
  "A handler's `timeoutMs` needs a database adapter whose `tx` refuses statements once its transaction has failed. " +
  "With this one, a late write would commit by itself. Close the connection when the work throws.";

/** Lets the adapter roll back the transaction of a handler that has exceeded its time limit, and is still running. */
export class Interrupter<Tx> {
  /** The consumer's async context, in which an ORM finds no handler's transaction to join. */
  readonly #scope = new AsyncResource("TallyMQ");
  #isAdapterSafe = false;

  constructor(
    private readonly database: Database<Tx>,
    private readonly problems: Problems,
  ) {}

  /** Fails a transaction on purpose, and throws if a statement still runs through its `tx`. */
  async requireSafeAdapter(): Promise<void> {
    if (this.#isAdapterSafe) return;
    let runLate: (() => Promise<unknown>) | undefined;
    try {
      await this.database.adapter.transaction(async (tx) => {
        // A proxy for `tx` finds its transaction in the async context, as it would for a handler.
        runLate = AsyncResource.bind(async () => this.database.session(tx).run(sql`SELECT 1`));
        throw new Error("TallyMQ rolls this transaction back to test the adapter.");
      });
    } catch (error) {
      if (!runLate) throw explain(error);
    }
    const [late] = await Promise.allSettled([runLate?.()]);
    check(late.status === "rejected", UNSAFE_ADAPTER);
    this.#isAdapterSafe = true;
  }

  /** Like `unmark`, but cancels the handler's running statements. A ROLLBACK would wait for them, with its locks. */
  async unmark(db: Session, transactionKey: string): Promise<TransactionState> {
    let isBusy = true;
    const answer = unmark(db).finally(() => {
      isBusy = false;
    });
    const deadline = now() + INTERRUPT_MS_MAX;
    const cancel = async (other: Session) => isBusy && other.run(cancellation(other, transactionKey));
    try {
      while (!(await within(BUSY_AFTER_MS, answer))) await this.#runBeside(cancel, deadline);
      const state = await answer;
      // Prisma then closes the connection, but the server would first finish a running statement.
      if (state === "suspended") await this.#runBeside((other) => other.run(termination(transactionKey)), deadline);
      return state;
    } catch (error) {
      // A cancellation may still wait for the pool. MySQL's names a connection, which may have another user by then.
      if (!db.isPostgres) isBusy = false;
      const event = "A statement of a timed-out handler was not cancelled, and may keep its locks until it ends";
      this.problems.logRarely("warn", event, describe(error));
      return "lost";
    }
  }

  /** Runs the work on another connection, and waits for it until the deadline at most. */
  async #runBeside(work: (other: Session) => Promise<unknown>, deadline: number): Promise<void> {
    check(now() < deadline, "The database or its pool has not answered in time.");
    const run = async (other: Session) => {
      // The right to cancel belongs to the role that has logged in, and not to one that SET ROLE has chosen.
      if (other.isPostgres) await other.run(sql`SET LOCAL ROLE NONE`);
      await work(other);
    };
    const running = this.#scope.runInAsyncScope(() => this.database.transaction(run));
    await within(deadline - now(), running);
  }
}

/** A role needs no grant to cancel its own statements. */
function cancellation(db: Session, transactionKey: string): Fragment {
  if (!db.isPostgres) return new Fragment([`KILL QUERY ${BigInt(transactionKey)}`]);
  return sql`SELECT pg_cancel_backend(pid)::text ${backendOf(transactionKey)}`;
}

function termination(transactionKey: string): Fragment {
  return sql`SELECT pg_terminate_backend(pid)::text ${backendOf(transactionKey)}`;
}

function backendOf(transactionKey: string): Fragment {
  return sql`FROM pg_stat_activity WHERE backend_xid = ${transactionKey}::text::xid8::xid`;
}

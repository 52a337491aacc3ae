import type { Received } from "../broker/protocol.js";
import { asksForDelay, Postpone, Reject } from "../errors.js";
import { HandlerRun, type Publisher } from "../sending/publisher.js";
import { isConflict } from "../tables/failures.js";
import { mark, selectTransactionKey, unmark } from "../tables/mark.js";
import type { Session } from "../tables/sql.js";
import { StaleDelivery } from "./inbox.js";
import type { Interrupter } from "./interrupter.js";
import { HandlerTimeout } from "./worker.js";

const ENDED =
  "The handler has ended its transaction, or caught an SQL error that did. Some of its work may have committed " +
  "with or without the inbox row, so check that work before a redrive.";
const ABORTED = "The handler has caught an SQL error that aborted its transaction. Run the statement in a savepoint.";
const SUSPENDED = "The handler has returned while its nested transaction or write was still running. Await it.";

/** The handler has ended its transaction, so a part of its work may have committed. */
export class TransactionEnded extends Reject {}

/** Why a handler's transaction must not commit. */
export interface Failure {
  readonly error: unknown;
  /** Whether the connection gave no answer afterwards, so that an outage may be the cause. */
  readonly isConnectionLost: boolean;
}

/** What the run of a handler takes from the insert of its message. */
interface RunContext {
  readonly cause: string;
  /** If it is missing, the database is asked. */
  readonly transactionKey?: string | undefined;
  /** Replaces `mark`. Its error is passed on. */
  readonly mark?: () => Promise<void>;
}

/** Returns whether the handler itself has said what becomes of the message. */
export function isVerdict(error: unknown): boolean {
  return error instanceof Reject || asksForDelay(error);
}

/** Returns whether a failed attempt makes its message a dead letter. */
export function isFinalFailure({ lastAttempt }: Received, error: unknown): boolean {
  if (error instanceof Postpone || error instanceof StaleDelivery) return false;
  return lastAttempt || error instanceof Reject;
}

/**
 * Runs a handler in an open transaction, and then asks the database whether that transaction is still whole. Returns
 * undefined if it may commit.
 */
export async function runHandler(
  db: Session,
  publisher: Pick<Publisher<unknown>, "runs">,
  interrupter: Pick<Interrupter<unknown>, "unmark">,
  context: RunContext,
  handle: () => unknown,
): Promise<Failure | undefined> {
  await (context.mark ? context.mark() : mark(db));
  const key = context.transactionKey ?? (await selectTransactionKey(db));
  const run = new HandlerRun(context.cause);
  let thrown: { error: unknown } | undefined;
  publisher.runs.set(key, run);
  try {
    await handle();
  } catch (error) {
    thrown = { error };
  } finally {
    // After a restart of the database, the key may have passed to another handler.
    if (publisher.runs.get(key) === run) publisher.runs.delete(key);
  }
  const isTimedOut = thrown?.error instanceof HandlerTimeout;
  const failure = isTimedOut || isVerdict(thrown?.error) ? thrown : ((await run.findFailure(db)) ?? thrown);
  const state = await (isTimedOut ? interrupter.unmark(db, key) : unmark(db));
  // A retry would repeat whatever has committed. MySQL itself ends a transaction at a deadlock, and keeps nothing of it.
  if (state === "ended" && !isConflict(thrown?.error)) {
    return { error: new TransactionEnded(ENDED, { cause: failure?.error }), isConnectionLost: false };
  }
  if (failure) return { error: failure.error, isConnectionLost: state === "lost" && !isTimedOut };
  if (state === "aborted") return { error: new Error(ABORTED), isConnectionLost: false };
  if (state === "suspended") return { error: new Error(SUSPENDED), isConnectionLost: false };
  if (state === "lost") return { error: new Error("The connection to the database is lost."), isConnectionLost: true };
  return undefined;
}

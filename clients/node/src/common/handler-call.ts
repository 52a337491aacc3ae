// The async context of a handler that has an inbox. It shows the work that would bypass the handler's transaction.
import { AsyncLocalStorage } from "node:async_hooks";
import type { Adapter } from "../adapters/adapter.js";
import { TallyError } from "../errors.js";
import { Callback } from "./callback.js";
import { outsideTransactions } from "./open-transactions.js";
import type { Problems } from "./problems.js";

/** The end of each refusal that depends on the async context. */
export const BIND_SHARED_JOBS =
  "If a shared rate limiter or queue has run this job in another caller's async context, wrap the job in " +
  "`AsyncLocalStorage.bind` where you schedule it.";
const SECOND_TRANSACTION =
  "A handler cannot begin a second transaction that writes, because each attempt would commit that work again. " +
  "Nothing of that transaction has committed. Use the handler's `tx`. A @Transactional() service joins it if you set " +
  "`transactionHost` or `runInTransaction`. If the transaction only reads, begin it as read-only. If the work is " +
  `meant to commit by itself, set the handler's option \`allowNewTransactions\`. ${BIND_SHARED_JOBS}`;

const calls = new AsyncLocalStorage<HandlerCall | undefined>();

/** What a call knows of its handler's client. */
export interface Client {
  readonly adapter: Pick<Adapter<unknown>, "orm">;
  readonly isPostgres: boolean;
  readonly problems: Problems;
}

/** One call of a handler. */
export class HandlerCall {
  readonly callback = new Callback();
  #hasLoggedLateStatement = false;

  constructor(
    readonly client: Client,
    readonly tx: unknown,
    private readonly allowsNewTransactions: boolean,
  ) {}

  /** Whether a second transaction that writes is a mistake now. */
  get forbidsSecondTransaction(): boolean {
    return this.callback.isRunning && !this.allowsNewTransactions;
  }

  /** Runs the handler, and waits for the publishes that it has not awaited. */
  run(handle: () => Promise<void>): Promise<void> {
    // The client's own callback around the handler lasts until the COMMIT, and would refuse the work of other callers.
    return this.callback.finish(outsideTransactions(() => calls.run(this, handle)));
  }

  /** Fails the attempt, and returns the error for the code that has begun the second transaction. */
  refuseSecondTransaction(options?: ErrorOptions): TallyError {
    return this.client.problems.refuse(new TallyError(SECOND_TRANSACTION, options), this.callback);
  }

  /** Logs the first statement that is refused after the handler has returned, because no attempt will repeat it. */
  noteLateStatement(error: TallyError): void {
    if (this.callback.state !== "returned" || this.#hasLoggedLateStatement) return;
    this.#hasLoggedLateStatement = true;
    this.client.problems.refuse(error);
  }
}

/** Returns the call from which the caller descends. It may have ended. */
export function currentCall(): HandlerCall | undefined {
  return calls.getStore();
}

/** Returns the current call if it is running, and belongs to a client with this adapter. */
export function runningCallOf(adapter: object): HandlerCall | undefined {
  const call = calls.getStore();
  return call?.callback.isRunning && call.client.adapter === adapter ? call : undefined;
}

/** Returns the current call if a transaction of this ORM that writes would be its second one. */
export function forbiddingCallOf(orm: object): HandlerCall | undefined {
  const call = calls.getStore();
  return call?.forbidsSecondTransaction && call.client.adapter.orm === orm ? call : undefined;
}

/** Opens a transaction of the client, which is no mistake of a handler that has led to it. */
export function outsideCall<T>(open: () => T): T {
  return calls.getStore() ? calls.run(undefined, open) : open();
}

/**
 * An adapter calls this before its ORM begins a transaction that may write.
 *
 * @throws TallyError inside a handler of that ORM, unless the handler allows new transactions
 */
export function refuseSecondTransaction(orm: object): void {
  const call = forbiddingCallOf(orm);
  if (call) throw call.refuseSecondTransaction();
}

// The async context of a handler that has an inbox. It shows the work that would bypass the handler's transaction.
import { AsyncLocalStorage } from "node:async_hooks";
import type { Adapter } from "../adapters/adapter.js";
import { TallyError } from "../errors.js";

const SECOND_TRANSACTION =
  "A handler cannot begin a second transaction, because each attempt would commit that work again. Use the handler's " +
  "`tx`. A @Transactional() service joins it if you set `transactionHost` or `runInTransaction`. If the work is meant " +
  "to commit by itself, set the handler's option `allowNewTransactions`.";

const calls = new AsyncLocalStorage<HandlerCall | undefined>();

/** One call of a handler. Tasks that the handler starts keep it as their context, also after its end. */
export class HandlerCall {
  isRunning = true;
  /** The first mistake that must fail the attempt, even if the handler has caught its error. */
  failure: { error: unknown } | undefined;
  /** The publishes that are under way. */
  readonly publishes = new Set<Promise<unknown>>();

  /** @param adapter - that of the handler's client */
  constructor(
    readonly adapter: Pick<Adapter<unknown>, "orm">,
    readonly tx: unknown,
    readonly allowsNewTransactions: boolean,
  ) {}

  /** Runs the handler, and waits for the publishes that it has not awaited. */
  async run(handle: () => Promise<void>): Promise<void> {
    try {
      await calls.run(this, handle);
      while (this.publishes.size > 0) await Promise.allSettled(this.publishes);
    } finally {
      this.isRunning = false;
    }
    if (this.failure) throw this.failure.error;
  }
}

/** Returns the call from which the caller descends. It may have ended. */
export function currentCall(): HandlerCall | undefined {
  return calls.getStore();
}

/** Returns the current call if it is running, and belongs to a client with this adapter. */
export function runningCallOf(adapter: object): HandlerCall | undefined {
  const call = calls.getStore();
  return call?.isRunning && call.adapter === adapter ? call : undefined;
}

/** Opens a transaction of the client, which is no mistake of a handler that has led to it. */
export function outsideCall<T>(open: () => T): T {
  return calls.getStore() ? calls.run(undefined, open) : open();
}

/**
 * An ORM's hook calls this before a transaction begins.
 *
 * @throws TallyError inside a handler of that ORM, unless the handler allows new transactions
 */
export function refuseSecondTransaction(orm: object): void {
  const call = calls.getStore();
  if (!call?.isRunning || call.adapter.orm !== orm || call.allowsNewTransactions) return;
  const error = new TallyError(SECOND_TRANSACTION);
  call.failure ??= { error };
  throw error;
}

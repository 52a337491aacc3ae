import { setMaxListeners } from "node:events";
import { now, within } from "../common/time.js";

/** Each abandoned call may hold memory and a socket for ever. */
export const ABANDONED_CALLS_MAX = 4;

/** A handler has exceeded its time limit. It has the name of the error of `AbortSignal.timeout`. */
export class HandlerTimeout extends Error {
  override name = "TimeoutError";

  constructor(timeoutMs: number) {
    super(`The handler has exceeded its time limit of ${timeoutMs} ms.`);
  }
}

/** Makes one call of a handler at a time, and abandons a call that exceeds the time limit. */
export class Worker {
  /** When the current attempt began. */
  busySince: number | undefined;
  #abandonedCalls = 0;

  /**
   * @param cancelled - aborts when running handlers may no longer commit
   * @param onLateReturn - called when an abandoned call ends
   */
  constructor(
    private readonly timeoutMs: number | undefined,
    private readonly cancelled: AbortSignal,
    private readonly onLateReturn?: () => void,
  ) {}

  /** Whether it must wait for an abandoned call before it takes another message. */
  get isBlocked(): boolean {
    return this.#abandonedCalls >= ABANDONED_CALLS_MAX;
  }

  /**
   * Gives the call its own signal, so that the listeners which a handler leaves on it are collected.
   *
   * @throws HandlerTimeout, or what the handler throws
   */
  async call(handle: (signal: AbortSignal) => unknown): Promise<void> {
    const own = new AbortController();
    setMaxListeners(0, own.signal); // A handler may pass it to many calls at once.
    const cancel = () => own.abort(this.cancelled.reason);
    this.cancelled.addEventListener("abort", cancel);
    if (this.cancelled.aborted) cancel();
    const run = async () => void (await handle(own.signal));
    try {
      if (this.timeoutMs === undefined) await run();
      else await this.#callWithin(this.timeoutMs, run);
    } catch (error) {
      if (error instanceof HandlerTimeout) own.abort(error);
      throw error;
    } finally {
      this.cancelled.removeEventListener("abort", cancel);
    }
  }

  async #callWithin(timeoutMs: number, handle: () => Promise<unknown>): Promise<void> {
    const deadline = now() + timeoutMs;
    const call = handle().then(() => true);
    const hasReturned = await within(deadline - now(), call, this.cancelled);
    if (!hasReturned) void this.#abandon(call);
    // A handler that blocks the event loop returns before the timer can fire.
    if (!hasReturned || now() > deadline) throw new HandlerTimeout(timeoutMs);
  }

  async #abandon(call: Promise<unknown>): Promise<void> {
    this.#abandonedCalls++;
    await Promise.allSettled([call]);
    this.#abandonedCalls--;
    this.onLateReturn?.();
  }
}

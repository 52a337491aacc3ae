import { Condition, now } from "../common/time.js";

/** A handler that has run for so long no longer keeps a suspect waiting, nor a suspect the others. */
const PATIENCE_MS = 5_000;
const RECHECK_MS = 100;

interface Pass {
  readonly isSuspect: boolean;
  readonly slowAt: number;
}

/**
 * Admits the handlers of all topics, in the order of their arrival. It leaves one connection of the pool free, and runs
 * a suspect alone: if that message kills the process again, no other message loses an attempt.
 */
export class Gate {
  readonly #runningMax: number;
  readonly #running = new Set<Pass>();
  readonly #changed = new Condition();
  #lastArrival: Promise<unknown> = Promise.resolve();

  constructor(poolSize: number) {
    this.#runningMax = Math.max(1, poolSize - 1);
  }

  /** Waits for the handler's turn, and returns the function that ends it. It waits no longer once `stopped` aborts. */
  enter(isSuspect: boolean, leaseMs: number, stopped: AbortSignal): Promise<() => void> {
    const entered = this.#lastArrival.then(async () => {
      const mayGo = () => stopped.aborted || this.#admits(isSuspect);
      while (!mayGo()) await this.#changed.until(mayGo, RECHECK_MS);
      const pass = { isSuspect, slowAt: now() + Math.min(leaseMs, PATIENCE_MS) };
      this.#running.add(pass);
      return () => {
        this.#running.delete(pass);
        this.#changed.notify();
      };
    });
    this.#lastArrival = entered;
    return entered;
  }

  #admits(isSuspect: boolean): boolean {
    const excludes = (other: Pass) => (isSuspect || other.isSuspect) && other.slowAt > now();
    return this.#running.size < this.#runningMax && ![...this.#running].some(excludes);
  }
}

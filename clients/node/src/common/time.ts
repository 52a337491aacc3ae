/** Returns milliseconds on a clock that never steps. */
export const now = () => performance.now();

/** Returns a random pause that doubles with each retry, from about 5 ms. */
export function backoffMs(retries: number, msMax: number): number {
  return Math.min(msMax, 8 * 2 ** retries) * (0.5 + Math.random() / 2);
}

/** Waits for the time, or until the signal aborts. Returns false if it has aborted. */
export function sleep(ms: number, signal: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
      resolve(!signal.aborted);
    };
    const timer = setTimeout(end, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", end);
  });
}

/**
 * Returns the promise's result, or undefined if it takes longer. The work goes on.
 *
 * @param detached - once it aborts, the wait no longer keeps the process alive
 */
export async function within<T>(ms: number, promise: Promise<T>, detached?: AbortSignal): Promise<T | undefined> {
  const expired = Promise.withResolvers<undefined>();
  const timer = setTimeout(() => expired.resolve(undefined), Math.max(0, ms));
  const detach = () => timer.unref();
  detached?.addEventListener("abort", detach);
  try {
    return await Promise.race([promise, expired.promise]);
  } finally {
    detached?.removeEventListener("abort", detach);
    clearTimeout(timer);
  }
}

/** Returns the promise's result, or throws the signal's reason. The work goes on. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
    if (signal.aborted) abort();
  });
}

/** A condition variable: its owner calls `notify` after each change that somebody may wait for. */
export class Condition {
  readonly #waiters = new Set<() => void>();

  notify(): void {
    for (const wake of this.#waiters) wake();
  }

  /** Waits until the test passes, or for at most the time. The state may change again before the caller resumes. */
  async until(test: () => boolean, timeoutMs?: number): Promise<void> {
    if (test()) return;
    const { promise: passed, resolve } = Promise.withResolvers<void>();
    const wake = () => test() && resolve();
    this.#waiters.add(wake);
    await (timeoutMs === undefined ? passed : within(timeoutMs, passed));
    this.#waiters.delete(wake);
  }
}

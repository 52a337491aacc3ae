import { now, within } from "../common/time.js";

/** What the slowest link uploads in 2 s. */
const WINDOW_BYTES_MIN = 128 * 1024;
const PERIOD_MS = 1_000;

/**
 * Holds back a burst of publishes until earlier ones have been answered.
 *
 * Node.js reads nothing from an HTTP/2 connection while it writes, so a burst on a thin link would look like silence.
 * The window grows by what has been answered in the current second, so on a fast link it doubles with each round trip.
 */
export class UploadWindow {
  readonly #waiting = new Set<() => void>();
  #unansweredBytes = 0;
  #answeredBytes = 0;
  #periodEnd = 0;

  /** Waits for room. Returns false if the deadline comes first. Otherwise `leave` must follow. */
  async enter(bytes: number, deadline: number): Promise<boolean> {
    if (this.#waiting.size === 0 && this.#hasRoom()) {
      this.#unansweredBytes += bytes;
      return true;
    }
    const { promise: admitted, resolve } = Promise.withResolvers<void>();
    const admit = () => {
      this.#unansweredBytes += bytes;
      resolve();
    };
    this.#waiting.add(admit);
    await within(deadline - now(), admitted);
    return !this.#waiting.delete(admit);
  }

  leave(bytes: number, isAnswered: boolean): void {
    this.#unansweredBytes -= bytes;
    this.#endPeriodIfDue();
    if (isAnswered) this.#answeredBytes += bytes;
    for (const admit of this.#waiting) {
      if (!this.#hasRoom()) break;
      this.#waiting.delete(admit);
      admit();
    }
  }

  #hasRoom(): boolean {
    this.#endPeriodIfDue();
    return this.#unansweredBytes < WINDOW_BYTES_MIN + this.#answeredBytes;
  }

  #endPeriodIfDue(): void {
    if (now() < this.#periodEnd) return;
    this.#periodEnd = now() + PERIOD_MS;
    this.#answeredBytes = 0;
  }
}

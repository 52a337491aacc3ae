/** Beyond this size, the oldest failed decisions are left to checks. */
const FAILED_BYTES_MAX = 8 << 20;
/** The longest pause between two checks of a half message. */
const RECHECK_MS_MAX = 300_000;

/** Sends a decision, and returns false if it has failed and is worth repeating. It never throws. */
export type Deliver = () => Promise<boolean>;

/**
 * This process's decisions that the broker has not confirmed. A check usually repairs a failed one, but it may go to
 * another process. So only a repeat shows that the broker has the decision.
 */
export class Unconfirmed {
  readonly #running = new Set<Promise<boolean>>();
  /** The size of each, oldest first. */
  readonly #failed = new Map<Deliver, number>();
  #failedBytes = 0;
  /** For how long checks must still arrive, until they have covered the decisions that cannot be repeated. */
  #doubtMs = 0;

  constructor(private readonly checkAfterMs: number) {}

  get isEmpty(): boolean {
    return this.#running.size === 0 && this.#failed.size === 0 && this.#doubtMs <= 0;
  }

  /**
   * @param delivery - the result of a {@link Deliver}
   * @param bytes - what `repeat` keeps in memory
   */
  track(delivery: Promise<boolean>, repeat: Deliver, bytes: number): void {
    this.#running.add(delivery);
    void delivery.then((isStored) => {
      this.#running.delete(delivery);
      if (!isStored) this.#keep(repeat, bytes);
    });
  }

  /** Call this for a decision that the broker lacks, and that no repeat will give it. */
  noteLost(): void {
    this.#doubtMs = this.checkAfterMs + RECHECK_MS_MAX;
  }

  /** Call this for each time span in which the broker could send checks. An outage or a freeze repairs nothing. */
  noteChecksReceived(ms: number): void {
    this.#doubtMs -= ms;
  }

  /** Repeats the failed decisions, waits for the running ones, and returns whether the broker has them all. */
  async confirm(): Promise<boolean> {
    for (const [repeat, bytes] of this.#failed) this.track(repeat(), repeat, bytes);
    this.#failed.clear();
    this.#failedBytes = 0;
    const results = await Promise.all(this.#running);
    return results.every(Boolean) && this.#doubtMs <= 0;
  }

  #keep(repeat: Deliver, bytes: number): void {
    this.#failed.set(repeat, bytes);
    this.#failedBytes += bytes;
    for (const [oldest, oldestBytes] of this.#failed) {
      if (this.#failedBytes <= FAILED_BYTES_MAX) return;
      this.#failed.delete(oldest);
      this.#failedBytes -= oldestBytes;
      this.noteLost();
    }
  }
}

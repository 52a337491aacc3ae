/** The longest wait for the call in flight, which may be waiting for an election. */
const LINGER_MS = 50;
const ITEMS_MAX = 128;
/** Half of the broker's limit, because sizes are estimates, and the last item may go beyond this. */
const FULL_BYTES = 512 << 10;

/** Sends an item at once if no call is in flight. Otherwise the item leaves with all others that arrive meanwhile. */
export class Gatherer<Item> {
  #waiting: Item[] = [];
  #waitingBytes = 0;
  #timer: NodeJS.Timeout | undefined;
  /** The latest call, while it runs. Nothing waits for an earlier one. */
  #inFlight: Promise<void> | undefined;

  /**
   * @param send - never throws
   * @param burstMs - how long a first item waits for others, even if no call is in flight
   */
  constructor(
    private readonly send: (items: Item[]) => Promise<void>,
    private readonly burstMs: number,
  ) {}

  add(item: Item, bytes: number): void {
    this.#waiting.push(item);
    this.#waitingBytes += bytes;
    const waitMs = this.#inFlight ? LINGER_MS : this.burstMs;
    if (waitMs === 0 || this.#waiting.length === ITEMS_MAX || this.#waitingBytes >= FULL_BYTES) this.#flush();
    else this.#timer ??= setTimeout(() => this.#flush(), waitMs);
  }

  #flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#waitingBytes = 0;
    const call = this.send(this.#waiting.splice(0)).then(() => {
      if (this.#inFlight !== call) return;
      this.#inFlight = undefined;
      if (this.#waiting.length > 0) this.#flush();
    });
    this.#inFlight = call;
  }
}

import type { Received } from "../broker/protocol.js";
import { Condition, now } from "../common/time.js";

const AHEAD_MAX = 128;
const BYTES_MAX = 16 << 20;
/** As many messages may wait as the workers have finished in this time, so a slow consumer hoards none. */
const RECENT_MS = 250;

/** A consumer's messages that wait for a worker, and those that are being handled. */
export class Backlog {
  readonly changed = new Condition();
  readonly #waiting: Received[] = [];
  /** The messages that a worker has taken, and when. */
  readonly running = new Map<Received, number>();
  #finishedAt: number[] = [];

  /** @param countWorkers - returns the number of workers that can take messages */
  constructor(private readonly countWorkers: () => number) {}

  get hasWaiting(): boolean {
    return this.#waiting.length > 0;
  }

  /** How many more messages fit, or 0 while they are too few to be worth a call. */
  get room(): number {
    const workers = this.countWorkers();
    if (workers === 0) return 0;
    const since = now() - RECENT_MS;
    const ahead = this.#finishedAt.filter((time) => time > since).length;
    const room = workers + ahead - this.#waiting.length - this.running.size;
    const bytes = this.#waiting.reduce((sum, message) => sum + message.body.length, 0);
    return room > ahead / 2 && bytes < BYTES_MAX ? room : 0;
  }

  add(messages: readonly Received[]): void {
    this.#waiting.push(...messages);
    this.changed.notify();
  }

  take(): Received | undefined {
    const message = this.#waiting.shift();
    if (message) this.running.set(message, now());
    return message;
  }

  finish(message: Received): void {
    this.running.delete(message);
    this.#finishedAt = [...this.#finishedAt.slice(1 - AHEAD_MAX), now()];
    this.changed.notify();
  }

  removeWaiting(): Received[] {
    return this.#waiting.splice(0);
  }
}

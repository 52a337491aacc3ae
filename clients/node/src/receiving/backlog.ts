import type { Received } from "../broker/protocol.js";
import { Condition, now } from "../common/time.js";

const AHEAD_MAX = 128;
const BYTES_MAX = 16 << 20;
/** As many messages may wait as the workers have finished in this time, so a slow consumer hoards none. */
const RECENT_MS = 250;
const RUN_LENGTH_MAX = 128;
/** Runs are cut short beyond this number of waiting messages, so that a lease is left for every worker. */
const WAITING_MAX = 384;
/** The weight of the latest message in the moving average of the handling time. */
const SMOOTHING = 0.2;

/** The waiting messages of one lease of a key, in order. */
type Run = Received[];

/** A consumer's messages that wait for a worker, and those that are being handled. */
export class Backlog {
  readonly changed = new Condition();
  /** The messages that a worker has taken, and when. */
  readonly running = new Map<Received, number>();
  /** By key, in the order of their turns. None is empty. */
  readonly #waiting = new Map<string, Run>();
  /** For each key with a running message, the rest of that message's run. */
  readonly #busy = new Map<string, Run>();
  /** The messages that came behind another of their key, and when. */
  readonly #followers = new WeakMap<Received, number>();
  #waitingCount = 0;
  #waitingBytes = 0;
  #finishedAt: number[] = [];
  /** Undefined until a message that could be part of a run has been handled. */
  #averageMs: number | undefined;
  /** Halved whenever a run is cut short. If most messages fail, long runs would only be delivered again and again. */
  #runLengthLimit = RUN_LENGTH_MAX;

  /** @param countWorkers - returns the number of workers that can take messages */
  constructor(
    private readonly countWorkers: () => number,
    private readonly usesRuns: boolean,
  ) {}

  /** Whether `take` would return a message. */
  get hasReady(): boolean {
    return this.#nextRun() !== undefined;
  }

  /**
   * Returns how many more messages fit, or 0 while they are too few to be worth a call.
   *
   * @param returning - how many are on their way back. They keep their places, so that slow reports slow the leasing.
   */
  room(returning: number): number {
    const workers = this.countWorkers();
    if (workers === 0) return 0;
    const since = now() - RECENT_MS;
    const ahead = this.#finishedAt.filter((time) => time > since).length;
    const room = workers + ahead - this.#waitingCount - this.running.size - returning;
    if (room > ahead / 2 && this.#waitingBytes < BYTES_MAX) return Math.max(room, this.runLength);
    // A key occupies one worker, however many of its messages wait.
    const readyKeys = [...this.#waiting.keys()].filter((key) => !this.#busy.has(key));
    const idle = workers - this.#busy.size - readyKeys.length - returning;
    return idle > 0 ? Math.max(idle, this.runLength) : 0;
  }

  /** How many messages of one key to ask for. */
  get runLength(): number {
    if (this.#averageMs === undefined || this.#waitingBytes >= BYTES_MAX) return 1;
    const bySpeed = Math.floor(RECENT_MS / this.#averageMs);
    return Math.max(1, Math.min(bySpeed, this.#runLengthLimit, WAITING_MAX - this.#waitingCount));
  }

  /** Adds the messages of one reply. Removes and returns what is left of their keys' earlier leases, which have ended. */
  add(messages: readonly Received[]): Received[] {
    const superseded = messages.flatMap((message) => this.#remove(this.#keyOf(message)));
    for (const message of messages) {
      const key = this.#keyOf(message);
      const run = this.#waiting.getOrInsert(key, []);
      if (run.length > 0) this.#followers.set(message, now());
      run.push(message);
      this.#waitingCount++;
      this.#waitingBytes += message.body.length;
    }
    this.changed.notify();
    return superseded;
  }

  take(): Received | undefined {
    const run = this.#nextRun() ?? [];
    const [message] = run;
    if (!message) return undefined;
    const key = this.#keyOf(message);
    this.#remove(key, 1);
    this.#busy.set(key, run);
    this.running.set(message, now());
    return message;
  }

  finish(message: Received): void {
    const key = this.#keyOf(message);
    if (key === message.keyHash) this.#measure(now() - (this.running.get(message) as number));
    this.running.delete(message);
    this.#busy.delete(key);
    // The key goes to the back, so that keys take turns.
    const run = this.#waiting.get(key);
    this.#waiting.delete(key);
    if (run) this.#waiting.set(key, run);
    this.#finishedAt = [...this.#finishedAt.slice(1 - AHEAD_MAX), now()];
    this.changed.notify();
  }

  /** Notes that a message has succeeded. */
  lengthenRuns(): void {
    this.#runLengthLimit = Math.min(this.#runLengthLimit + 1, RUN_LENGTH_MAX);
  }

  /** Returns when the message arrived, if it came behind another of its key. */
  followsSince(message: Received): number | undefined {
    return this.#followers.get(message);
  }

  /** Returns whether more of a running message's run waits. */
  hasFollowers(message: Received): boolean {
    return Boolean(this.#busy.get(this.#keyOf(message))?.length);
  }

  /** Removes the rest of a running message's run, but no later lease of its key. */
  removeFollowers(message: Received): Received[] {
    if (!this.hasFollowers(message)) return [];
    this.#runLengthLimit = Math.ceil(this.#runLengthLimit / 2);
    return this.#remove(this.#keyOf(message));
  }

  removeWaiting(): Received[] {
    return [...this.#waiting.keys()].flatMap((key) => this.#remove(key));
  }

  /** Without runs or key order, each message counts as a key of its own. */
  #keyOf({ keyHash, receipt }: Received): string {
    return (this.usesRuns && keyHash) || receipt;
  }

  #nextRun(): Run | undefined {
    for (const [key, run] of this.#waiting) if (!this.#busy.has(key)) return run;
    return undefined;
  }

  #remove(key: string, count = Infinity): Received[] {
    const run = this.#waiting.get(key) ?? [];
    const removed = run.splice(0, count);
    if (run.length === 0) this.#waiting.delete(key);
    this.#waitingCount -= removed.length;
    for (const { body } of removed) this.#waitingBytes -= body.length;
    return removed;
  }

  #measure(handlingMs: number): void {
    this.#averageMs ??= handlingMs;
    this.#averageMs += SMOOTHING * (handlingMs - this.#averageMs);
  }
}

import type { Problems } from "../common/problems.js";
import { backoffMs, Condition, now, sleep } from "../common/time.js";
import { chunksOf } from "../tables/sql.js";
import type { Decisions } from "./decisions.js";
import type { Decide, Half, Resolver } from "./resolver.js";

const ACTIVITY = "Reading markers";
const FIRST_LOOK_MS = 3;
/** This bounds the time for which a rolled back message holds up its key. */
const LOOK_PAUSE_MS_MAX = 400;
/** Most transactions commit within this time, so only older ones are worth the question whether they have ended. */
const YOUNG_MS = 50;
/** A round costs a commit in the database, so the busier the sender, the longer it gathers. */
const GATHER_MS_EACH = 3;
const GATHER_MS_MAX = 30;
const BACKOFF_MS_MAX = 1_000;

interface Watched {
  readonly half: Half;
  readonly since: number;
  dueAt: number;
  /** When a flush has last asked whether its transaction has ended. */
  askedAt?: number;
  /** The start of the last look that has found its transaction open. */
  openAt?: number;
}

/**
 * Decides this process's half messages. No hook tells when the application's transaction ends, so it looks for their
 * markers in batches, soon at first and then less often.
 */
export class Watcher {
  readonly #watched = new Map<string, Watched>();
  readonly #changed = new Condition();
  #nextDueAt = Infinity;

  constructor(
    private readonly resolver: Resolver,
    private readonly decisions: Decisions,
    private readonly problems: Problems,
  ) {}

  get size(): number {
    return this.#watched.size;
  }

  /** Call this once the INSERT of the marker has ended, because a fence row would otherwise make it fail. */
  watch(half: Half): void {
    const dueAt = now() + FIRST_LOOK_MS;
    this.#watched.set(half.id, { half, since: now(), dueAt });
    this.#nextDueAt = Math.min(this.#nextDueAt, dueAt);
    this.#changed.notify();
  }

  untilEmpty(): Promise<void> {
    return this.#changed.until(() => this.size === 0);
  }

  /**
   * Looks at once, and returns whether each half message so far has been decided or found open in time. The loop does
   * the looking, because an ORM could join the caller's transaction.
   */
  async decideEnded(timeoutMs: number, stopped: AbortSignal): Promise<boolean> {
    const askedAt = now();
    const pending = [...this.#watched.values()];
    for (const each of pending) {
      each.askedAt = askedAt;
      each.dueAt = askedAt;
      this.#nextDueAt = Math.min(this.#nextDueAt, askedAt);
    }
    this.#changed.notify();
    const isAnswered = ({ half, openAt = -Infinity }: Watched) => !this.#watched.has(half.id) || openAt > askedAt;
    const areAllAnswered = () => {
      // This runs after each decision, so it drops what it has seen.
      while (pending.length > 0 && isAnswered(pending.at(-1) as Watched)) pending.pop();
      return pending.length === 0;
    };
    await this.#changed.until(() => areAllAnswered() || stopped.aborted, timeoutMs);
    return areAllAnswered();
  }

  async runUntil(stopped: AbortSignal): Promise<void> {
    stopped.addEventListener("abort", () => this.#changed.notify());
    let failures = 0;
    while (!stopped.aborted) {
      const dueAt = this.#nextDueAt;
      if (dueAt > now()) {
        const timeoutMs = dueAt === Infinity ? undefined : dueAt - now();
        await this.#changed.until(() => this.#nextDueAt < dueAt || stopped.aborted, timeoutMs);
        continue;
      }
      try {
        const count = await this.#look();
        failures = 0;
        this.problems.clear(ACTIVITY);
        await sleep(Math.min(count * GATHER_MS_EACH, GATHER_MS_MAX), stopped);
      } catch (error) {
        // The first failure may be only a stale connection.
        if (failures > 0) this.problems.reportLoop(ACTIVITY, error);
        await sleep(backoffMs(failures++, BACKOFF_MS_MAX), stopped);
      }
    }
  }

  /** Looks at the half messages that are due, and returns their number. */
  async #look(): Promise<number> {
    const began = now();
    const due = [...this.#watched.values()].filter(({ dueAt }) => dueAt <= began);
    for (const chunk of chunksOf(due)) {
      const halves = chunk.map(({ half }) => half);
      await this.resolver.commitMarked(halves, this.#decide);
      const undecided = chunk.filter(({ half }) => this.#watched.has(half.id));
      const examined = undecided.filter(({ since, askedAt }) => askedAt !== undefined || began - since >= YOUNG_MS);
      const open = await this.resolver.fenceEnded(
        examined.map(({ half }) => half),
        this.#decide,
      );
      for (const each of examined) if (open.has(each.half)) each.openAt = began;
      this.#changed.notify();
    }
    for (const each of due) {
      // A flush that has begun during this look needs another.
      const isAskedAgain = each.askedAt !== undefined && each.askedAt >= began;
      if (!isAskedAgain) each.dueAt = began + Math.min(began - each.since, LOOK_PAUSE_MS_MAX);
    }
    this.#nextDueAt = this.#watched.values().reduce((first, { dueAt }) => Math.min(first, dueAt), Infinity);
    return due.length;
  }

  readonly #decide: Decide = async (half, hasCommitted) => {
    await this.decisions.send(half, hasCommitted);
    this.#watched.delete(half.id);
    this.#changed.notify();
  };
}

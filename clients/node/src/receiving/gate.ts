import { now } from "../common/time.js";

/** A handler that has run for so long no longer keeps a suspect waiting, nor a suspect the others. */
const PATIENCE_MS = 5_000;
const RECHECK_MS = 100;

/** A handler that wants to run. */
interface Entrant {
  readonly topic: string;
  readonly isSuspect: boolean;
  readonly leaseMs: number;
}

/**
 * Admits the handlers of all topics. The topic with the fewest running handlers goes first, and among equals the
 * earliest arrival. A suspect runs alone: if that message kills the process again, no other message loses an attempt.
 */
export class Gate {
  /** The function that admits each, in the order of arrival. */
  readonly #waiting = new Map<Entrant, () => void>();
  /** When each counts as slow. */
  readonly #running = new Map<Entrant, number>();
  #recheck: NodeJS.Timeout | undefined;

  constructor(readonly runningMax: number) {}

  /** Waits for the handler's turn, and returns the function that ends it. It waits no longer once `stopped` aborts. */
  enter(entrant: Entrant, stopped: AbortSignal): Promise<() => void> {
    return new Promise((resolve) => {
      const admit = () => {
        stopped.removeEventListener("abort", admit);
        this.#waiting.delete(entrant);
        this.#running.set(entrant, now() + Math.min(entrant.leaseMs, PATIENCE_MS));
        resolve(() => {
          this.#running.delete(entrant);
          this.#admitWaiting();
        });
      };
      if (stopped.aborted) return admit();
      stopped.addEventListener("abort", admit);
      this.#waiting.set(entrant, admit);
      this.#admitWaiting();
    });
  }

  #admitWaiting(): void {
    clearTimeout(this.#recheck);
    while (this.#waiting.size > 0 && this.#running.size < this.runningMax) {
      const next = this.#next();
      if (this.#isExcluded(next)) {
        this.#recheck = setTimeout(() => this.#admitWaiting(), RECHECK_MS);
        return;
      }
      this.#waiting.get(next)?.();
    }
  }

  #next(): Entrant {
    const waiting = [...this.#waiting.keys()];
    // If other topics could overtake a suspect, it might never be alone.
    if (waiting[0]?.isSuspect) return waiting[0];
    const counts = new Map<string, number>();
    const countOf = ({ topic }: Entrant) => counts.get(topic) ?? 0;
    for (const each of this.#running.keys()) counts.set(each.topic, countOf(each) + 1);
    return waiting.reduce((best, each) => (countOf(each) < countOf(best) ? each : best));
  }

  #isExcluded({ isSuspect }: Entrant): boolean {
    return this.#running.entries().some(([other, slowAt]) => (isSuspect || other.isSuspect) && slowAt > now());
  }
}

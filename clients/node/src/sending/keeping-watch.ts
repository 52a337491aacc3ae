import type { Problems } from "../common/problems.js";
import { sleep } from "../common/time.js";
import type { Transactions } from "../tables/database.js";
import { selectIsKeeping } from "../tables/relay.js";

/** The longest time from the first half message to a look, and between looks during a problem. */
const LOOK_MS = 15_000;
/** The pause after a look that has found nothing. Most groups never keep their rows. */
const IDLE_MS = 600_000;

/** Notices that this process sends half messages, although its producer group keeps its sent rows. */
export class KeepingWatch {
  #isUnkept = false;

  constructor(
    private readonly service: string,
    private readonly database: Transactions,
    private readonly problems: Problems,
  ) {
    problems.addNotice(() => (this.#isUnkept ? this.#problem : undefined));
  }

  /** @param hasSent - is false in a process that only receives, or only writes rows for the relay */
  async runUntil(stopped: AbortSignal, hasSent: () => boolean): Promise<void> {
    let pauseMs = LOOK_MS;
    while (await sleep(pauseMs, stopped)) {
      if (!hasSent()) continue;
      try {
        this.#isUnkept = await this.database.transaction((db) => selectIsKeeping(db, this.service));
      } catch {
        // Half messages need neither the table nor a right to it.
      }
      if (this.#isUnkept) this.problems.logRarely("error", "Keeping sent messages fails", this.#problem);
      pauseMs = this.#isUnkept ? LOOK_MS : IDLE_MS;
    }
  }

  get #problem(): string {
    return (
      `Producer group ${this.service} keeps its sent rows, but this process sends half messages, which leave no copy. ` +
      'A restore of the cluster would lose them. Set `mode: "relay"` here, or run the relay with `--keep-sent off`.'
    );
  }
}

import { describe, type Problems } from "../common/problems.js";
import type { Settings } from "../common/settings.js";
import { sleep } from "../common/time.js";
import type { Transactions } from "../tables/database.js";
import { type Backlog, selectBacklog, selectUrl } from "../tables/relay.js";

/** The time between two looks. A relay takes over from a dead one in less. */
const LOOK_MS = 15_000;
const SHIPPING = "Shipping messages";
const LOOKING = "Looking for unshipped messages";

/** Notices rows that no relay ships. It compares two looks, and so needs no clock. */
export class RelayWatch {
  #url = "";
  #last: Backlog | undefined;
  /** Why the latest looks have failed, and how many in a row. */
  #failure = { cause: "", count: 0 };

  constructor(
    private readonly settings: Pick<Settings<unknown>, "service" | "nodes">,
    private readonly database: Transactions,
    private readonly problems: Problems,
  ) {
    // A role that may only insert can still publish, so a failed look leaves the client ready.
    problems.addNotice(() =>
      this.#failure.count > 1 ? `${LOOKING} keeps failing: ${this.#failure.cause}` : undefined,
    );
  }

  async runUntil(stopped: AbortSignal): Promise<void> {
    do {
      try {
        await this.#look();
        this.#failure = { cause: "", count: 0 };
      } catch (error) {
        this.#failure = { cause: describe(error), count: this.#failure.count + 1 };
        if (!stopped.aborted)
          this.problems.logRarely("warn", `${LOOKING} fails, and is being retried`, describe(error));
      }
    } while (await sleep(LOOK_MS, stopped));
  }

  async #look(): Promise<void> {
    const { service } = this.settings;
    if (!this.#url) {
      this.#url = await this.database.transaction(selectUrl);
      this.problems.inform(`Messages are written to tallymq_messages, and need a relay: ${this.#commandFor(service)}`);
    }
    const found = await this.database.transaction((db) => selectBacklog(db, service));
    const last = this.#last;
    this.#last = found;
    const isOutboxStill = isSameRow(found.oldestMoved, last?.oldestMoved);
    if (isOutboxStill && found.lease === last?.lease) {
      this.#report("tallymq_outbox", found.group);
    } else if (!isOutboxStill && isSameRow(found.oldestMessage, last?.oldestMessage)) {
      this.#report("tallymq_messages", service);
    } else {
      // A relay that cannot ship, as for a paused topic, leaves rows in both tables. But it goes on
      // changing its lease.
      this.problems.clear(SHIPPING);
    }
  }

  #report(table: string, group: string): void {
    const text =
      `Messages wait in ${table}, and no relay is shipping them. Run \`${this.#commandFor(group)}\`. If a relay runs, ` +
      "its log and `tallymq relay status` say why they wait.";
    this.problems.mark(SHIPPING, text);
    this.problems.logRarely("error", `${SHIPPING} fails`, text);
  }

  #commandFor(group: string): string {
    return `tallymq relay '${this.#url}' --group ${group} --server ${this.settings.nodes.join()}`;
  }
}

function isSameRow(id: string, earlierId: string | undefined): boolean {
  return id !== "" && id === earlierId;
}

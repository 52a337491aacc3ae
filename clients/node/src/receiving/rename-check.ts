// A renamed service has a new default group. That group begins at the topic's first message, and the inbox rows of the
// old group do not count for it.
import type { Broker } from "../broker/broker.js";
import { describe, type Problems } from "../common/problems.js";
import type { Subscription } from "../common/settings.js";
import { backoffMs, Condition, sleep, within } from "../common/time.js";
import { TallyError } from "../errors.js";
import type { Database } from "../tables/database.js";
import { isForbidden, isLockTimeout, isStatementTimeout } from "../tables/failures.js";
import { selectOtherGroup } from "../tables/inbox-groups.js";

const ASK_MS_MAX = 2_000;
const SCAN_MS_MAX = 5_000;
/** With `refuseRenamed`, a scan that was too slow or kept failing is repeated with this limit, after as long a pause. */
const LONG_SCAN_MS_MAX = 30_000;
/** The start gets the result of the first try, unless the pool keeps that try waiting. */
const FIRST_TRY_MS_MAX = ASK_MS_MAX + SCAN_MS_MAX + 1_000;
const BACKOFF_MS_MAX = 2_000;
/** If the scan fails so often although the database answers, a prompt repeat will not cure it. */
const SCAN_FAILURES_MAX = 3;

/** Whether the broker has ever given the group a message of the topic. */
type History = { kind: "started" | "new" } | { kind: "unknown"; cause: string };

/** `checking` is the first try, and `waiting` any later one. Only a consumer that has `passed` may receive. */
type State = "idle" | "checking" | "waiting" | "passed" | "refused";

/** What the check needs of its client. */
export interface Surroundings {
  readonly broker: Broker;
  readonly database: Pick<Database<unknown>, "isMariaDb" | "transaction">;
  readonly problems: Problems;
  readonly refuseRenamed: boolean;
  /** Returns the groups in which this program consumes the topic. */
  ownGroups(): string[];
}

/** Looks for the old group of a renamed service. It precedes the first Receive, after which no group is new. */
export class RenameCheck {
  readonly #activity: string;
  readonly #changed = new Condition();
  #state: State = "idle";
  /** The scan's finding, so that a wait for the broker repeats no scan. */
  #oldGroup: string | undefined;
  #scanLimitMs = SCAN_MS_MAX;
  #scanFailures = 0;

  constructor(
    private readonly subscription: Pick<Subscription<unknown>, "topic" | "group">,
    private readonly client: Surroundings,
  ) {
    this.#activity = `Starting the consumer of ${subscription.topic} for ${subscription.group}`;
  }

  /**
   * Waits for the first try, and returns whether the consumer may receive. If not, the check goes on.
   *
   * @throws TallyError if the consumer is refused
   */
  async passesAtOnce(stopping: AbortSignal): Promise<boolean> {
    this.#begin(stopping);
    await this.#changed.until(() => this.#state !== "checking" || stopping.aborted, FIRST_TRY_MS_MAX);
    if (this.#state === "refused") throw new TallyError(this.#refusal);
    return this.#state === "passed";
  }

  /** Waits for the result or the stop, and returns whether the consumer may receive. It reports a refusal itself. */
  async passes(stopping: AbortSignal): Promise<boolean> {
    this.#begin(stopping);
    await this.#changed.until(() => this.#hasEnded || stopping.aborted);
    if (this.#state === "refused") {
      this.client.problems.mark(this.#activity, this.#refusal);
      this.client.problems.log("error", this.#refusal);
    }
    return this.#state === "passed";
  }

  get #hasEnded(): boolean {
    return this.#state === "passed" || this.#state === "refused";
  }

  get #finding(): string {
    const { topic, group } = this.subscription;
    return (
      `This database has applied messages of "${topic}" as group "${this.#oldGroup}", and none as the default group ` +
      `"${group}", which would apply them again. If the service was renamed, set the handler's option \`group\` to ` +
      `"${this.#oldGroup}". If it does other work, set \`group\` to "${group}".`
    );
  }

  get #refusal(): string {
    return `The consumer was not started. ${this.#finding}`;
  }

  #begin(stopping: AbortSignal): void {
    if (this.#state !== "idle" || stopping.aborted) return;
    this.#state = "checking";
    stopping.addEventListener("abort", () => this.#changed.notify());
    void this.#repeatUntilEnded(stopping);
  }

  async #repeatUntilEnded(stopping: AbortSignal): Promise<void> {
    const { problems } = this.client;
    for (let retries = 0; ; retries++) {
      let pauseMs = backoffMs(retries, BACKOFF_MS_MAX);
      try {
        this.#state = await this.#try(stopping);
        problems.clear(this.#activity);
      } catch (error) {
        if (stopping.aborted) return;
        this.#state = "waiting";
        // The first failure may be only a stale connection.
        if (retries > 0 || error instanceof IncompleteScan) problems.report(this.#activity, error);
        if (error instanceof IncompleteScan) pauseMs = LONG_SCAN_MS_MAX;
      }
      this.#changed.notify();
      if (this.#hasEnded || !(await sleep(pauseMs, stopping))) return;
    }
  }

  /** Throws if it must be repeated. */
  async #try(stopping: AbortSignal): Promise<"passed" | "refused"> {
    const { problems, refuseRenamed } = this.client;
    const history = await this.#askBroker();
    // After a stop, the application may have closed its pool.
    stopping.throwIfAborted();
    if (history.kind === "started") return "passed";
    this.#oldGroup ??= await this.#scan();
    stopping.throwIfAborted();
    if (this.#oldGroup === undefined) return "passed";
    if (!refuseRenamed) {
      const finding = this.#finding;
      problems.log("error", finding);
      problems.addNotice(() => finding);
      return "passed";
    }
    if (history.kind !== "unknown") return "refused";
    // The group may have run before, and have lost its rows to pruning.
    throw new TallyError(
      `It waits until the broker says whether the group is new (${history.cause}). ${this.#finding}`,
    );
  }

  async #askBroker(): Promise<History> {
    const { topic, group } = this.subscription;
    const canceller = new AbortController();
    try {
      const reply = await within(ASK_MS_MAX, this.client.broker.call("GetGroup", { name: group }, 0, canceller.signal));
      if (!reply) return { kind: "unknown", cause: "no answer in time" };
      if (reply.group?.queues.some((queue) => queue.topic === topic && !queue.unstarted)) return { kind: "started" };
      return reply.missingShards.length > 0 ? { kind: "unknown", cause: "a shard has no leader" } : { kind: "new" };
    } catch (error) {
      if (error instanceof TallyError && error.code === "UNKNOWN_GROUP") return { kind: "new" };
      return { kind: "unknown", cause: describe(error) };
    } finally {
      canceller.abort();
    }
  }

  /** Returns the old group, or undefined if there is none or it cannot be found. Throws if a repeat may succeed. */
  async #scan(): Promise<string | undefined> {
    const { database, problems, refuseRenamed } = this.client;
    const { topic, group } = this.subscription;
    let hasBegun = false;
    try {
      return await database.transaction((db) => {
        hasBegun = true;
        return selectOtherGroup(db, database, this.subscription, this.client.ownGroups(), this.#scanLimitMs);
      });
    } catch (error) {
      if (!hasBegun || isLockTimeout(error)) throw error;
      const mayPass = !isForbidden(error) && !isStatementTimeout(error);
      if (mayPass && ++this.#scanFailures < SCAN_FAILURES_MAX) throw error;
      if (refuseRenamed && !isForbidden(error)) {
        this.#scanLimitMs = LONG_SCAN_MS_MAX;
        throw new IncompleteScan(group, error);
      }
      problems.log(
        "warn",
        `The consumer of ${topic} starts without the check for a renamed service: ${describe(error)}`,
      );
      return undefined;
    }
  }
}

class IncompleteScan extends TallyError {
  constructor(group: string, cause: unknown) {
    super(
      `It waits for a complete search of the inbox for a renamed service's old group (${describe(cause)}). Set the ` +
        `handler's option \`group\`: to the old name after a rename, or else to "${group}".`,
    );
  }
}

import type { Broker } from "../broker/broker.js";
import type { InboxDatabase, Reply } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import { Condition, now, sleep, within } from "../common/time.js";
import { TallyError } from "../errors.js";
import type { Transactions } from "../tables/database.js";
import { describePrimary } from "../tables/identity.js";
import { FilterMark } from "./filter-mark.js";

const WAIT_MS = 30_000;
/** How long a claim waits for the database. The broker expects its next call within 5 s. */
const LOOK_MS_MAX = 2_000;
/** One look, and the 3 s after which a node that finds no leader answers a first call by itself. */
const FIRST_TRY_MS_MAX = 6_000;
const PAUSE_MS = 1_000;
/** For errors that a quick retry would not cure, such as that of a server without the call. */
const LONG_PAUSE_MS = 30_000;
const WAITS = "The consumer waits, because its group runs on another database. The log names both databases.";
const LACKS_FILTER =
  "The consumer waits, because the cluster has lost a change of its group's filter. The log names the command.";

/**
 * Keeps a consumer from receiving while its group runs on another database, as a staging copy's would, or
 * while the cluster lacks a change of the group's filter.
 *
 * The broker decides, and the consumer keeps a ClaimGroup call open to hear of it. Only a reply makes a consumer wait.
 * So a consumer begins if the broker or the database cannot answer, and an error leaves the last reply in force.
 * After an outage of the broker, the consumer lets the call be repeated before it handles its first messages.
 */
export class GroupClaim {
  readonly filterMark: FilterMark;
  readonly #activity: string;
  readonly #changed = new Condition();
  #reply: Reply<"ClaimGroup"> | undefined;
  #tokenTime = -Infinity;
  /** The result of the last successful look at the database, and when that look began. */
  #found: { database: InboxDatabase; after: number } | undefined;
  #looking: Promise<void> | undefined;
  #hasTried = false;
  #firstTry: Promise<void> | undefined;
  /** Whether an outage of the broker has failed every call so far. */
  #isUnanswered = false;
  #caughtUp: Promise<void> | undefined;

  constructor(
    private readonly place: { readonly topic: string; readonly group: string },
    private readonly broker: Broker,
    private readonly database: Transactions,
    private readonly problems: Problems,
  ) {
    this.filterMark = new FilterMark(place, database, problems);
    const name = `${place.topic} for ${place.group}`;
    this.#activity = `Claiming ${name}`;
    const shared = `The consumer of ${name} shares its group with another database, and gets only some of the messages.`;
    problems.addNotice(() => (this.#reply?.problem && !this.mustWait ? shared : undefined));
  }

  get mustWait(): boolean {
    return this.#reply?.mustWait ?? false;
  }

  /**
   * Claims the group until `stopping` aborts. It resolves once `mustWait` is known, or cannot be known soon.
   *
   * @param giveBack - is called after each reply that makes the consumer wait. Only the first call's counts.
   */
  begin(stopping: AbortSignal, giveBack: () => void): Promise<void> {
    if (!this.#firstTry) {
      stopping.addEventListener("abort", () => this.#changed.notify());
      void this.#run(stopping, giveBack);
      this.#firstTry = this.#changed.until(() => this.#hasTried || stopping.aborted, FIRST_TRY_MS_MAX);
    }
    return this.#firstTry;
  }

  /** Waits once for the repeat of a first call that an outage of the broker has failed. This may be a copy. */
  catchUp(stopping: AbortSignal): Promise<void> {
    this.#caughtUp ??= this.#changed.until(() => !this.#isUnanswered || stopping.aborted, FIRST_TRY_MS_MAX);
    return this.#caughtUp;
  }

  untilAllowed(stopping: AbortSignal): Promise<void> {
    return this.#changed.until(() => !this.mustWait || stopping.aborted);
  }

  /** The stop cancels the open call, which tells the broker that the consumer is gone. */
  async #run(stopping: AbortSignal, giveBack: () => void): Promise<void> {
    let mustLook = true;
    while (!stopping.aborted) {
      if (mustLook) await this.#look(stopping);
      await within(LOOK_MS_MAX, this.filterMark.exchange(), stopping);
      const pauseMs = await this.#call(stopping);
      mustLook = !this.#found || (pauseMs === 0 && this.#reply?.identifyAgain === true);
      this.#hasTried = true;
      this.#changed.notify();
      if (this.mustWait) giveBack();
      if (pauseMs > 0) await sleep(pauseMs * (0.5 + Math.random()), stopping);
    }
    this.#reply = undefined;
    this.problems.clear(this.#activity);
  }

  /** Returns the pause before the next call. */
  async #call(stopping: AbortSignal): Promise<number> {
    if (!this.#found) return PAUSE_MS;
    const { topic, group } = this.place;
    const { database, after } = this.#found;
    const token = this.#reply?.token ?? Buffer.alloc(0);
    const waitMs = this.#reply ? WAIT_MS : 0;
    const isFresh = after > this.#tokenTime;
    const request = {
      topic,
      consumerGroup: group,
      database,
      isFresh,
      token,
      waitMs,
      filterMark: this.filterMark.value,
    };
    try {
      const reply = await this.broker.call("ClaimGroup", request, waitMs, stopping);
      if (!reply.token.equals(token)) this.#tokenTime = now();
      this.#take(reply);
      this.#isUnanswered = false;
      return 0;
    } catch (error) {
      const isOutage = error instanceof TallyError && error.retryable;
      this.#isUnanswered = isOutage && !this.#reply;
      return isOutage ? PAUSE_MS : LONG_PAUSE_MS;
    }
  }

  #take(reply: Reply<"ClaimGroup">): void {
    if (reply.problem && reply.problem !== this.#reply?.problem) this.problems.log("error", reply.problem);
    if (reply.mustWait) this.problems.mark(this.#activity, reply.isFilterLost ? LACKS_FILTER : WAITS);
    else this.problems.clear(this.#activity);
    this.filterMark.learn(reply.filterMark);
    this.#reply = reply;
  }

  /** Identifies the database, unless the last look still runs. A look that takes too long goes on in the background. */
  async #look(stopping: AbortSignal): Promise<void> {
    this.#looking ??= this.#identify().finally(() => {
      this.#looking = undefined;
    });
    await within(LOOK_MS_MAX, this.#looking, stopping);
  }

  async #identify(): Promise<void> {
    const after = now();
    // After an error the broker asks again, and the heartbeat reports an outage.
    const database = await this.database.transaction(describePrimary).catch(() => undefined);
    if (database) this.#found = { database, after };
  }
}

import { type Broker, HEARTBEAT_MS } from "../broker/broker.js";
import type { Check } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import { backoffMs, Condition, now, sleep } from "../common/time.js";
import type { TallyError } from "../errors.js";
import { chunksOf } from "../tables/sql.js";
import type { Decisions } from "./decisions.js";
import type { Decide, Half, Resolver } from "./resolver.js";
import type { Unconfirmed } from "./unconfirmed.js";

const RECEIVING = "Receiving checks";
const ANSWERING = "Answering transaction checks";
/** The broker repeats the checks that do not fit. */
const WAITING_MAX = 10_000;
const BACKOFF_MS_MAX = 2_000;
const UNNEEDED_BACKOFF_MS_MAX = 60_000;
/** Fewer failures in a row are an ordinary change of nodes. */
const FAILURES_UNREPORTED = 5;
/** The database of a half message that only another library's check function can decide. */
const NO_DATABASE = "00000000000000010000000000000000";

/** Answers the service's checks from the markers, also for processes that have died. */
export class Checks {
  readonly #waiting = new Map<string, Half>();
  readonly #changed = new Condition();

  constructor(
    private readonly broker: Broker,
    private readonly resolver: Resolver,
    private readonly decisions: Decisions,
    private readonly unconfirmed: Unconfirmed,
    private readonly problems: Problems,
  ) {}

  /** @param isHarmless - whether a failure of the stream does not matter to this service */
  async receiveUntil(stopped: AbortSignal, service: string, isHarmless: (error: TallyError) => boolean): Promise<void> {
    let failures = 0;
    let pauseMsMax: number;
    do {
      pauseMsMax = BACKOFF_MS_MAX;
      let receivedAt = now();
      try {
        await this.broker.streamChecks(service, (check) => {
          failures = 0;
          this.problems.clear(RECEIVING);
          // A longer gap than a heartbeat's was an outage or a freeze.
          this.unconfirmed.noteChecksReceived(Math.min(now() - receivedAt, HEARTBEAT_MS));
          receivedAt = now();
          this.#add(check);
        });
      } catch (error) {
        if (stopped.aborted) return;
        if (isHarmless(error as TallyError)) {
          // Without the grant, no heartbeat would ever end the problem of an earlier outage.
          this.problems.clear(RECEIVING);
          pauseMsMax = UNNEEDED_BACKOFF_MS_MAX;
        } else if (failures >= FAILURES_UNREPORTED) {
          this.problems.report(RECEIVING, error);
        }
      }
    } while (await sleep(backoffMs(++failures, pauseMsMax), stopped));
  }

  async answerUntil(stopped: AbortSignal): Promise<void> {
    stopped.addEventListener("abort", () => this.#changed.notify());
    const decide: Decide = (half, hasCommitted) => this.decisions.send(half, hasCommitted);
    let failures = 0;
    for (;;) {
      await this.#changed.until(() => this.#waiting.size > 0 || stopped.aborted);
      if (stopped.aborted) return;
      const [batch = []] = chunksOf([...this.#waiting.values()]);
      try {
        await this.resolver.fenceEnded(await this.resolver.commitMarked(batch, decide), decide);
        // The broker asks again about transactions that are still open.
        for (const half of batch) this.#waiting.delete(half.id);
        failures = 0;
        this.problems.clear(ANSWERING);
      } catch (error) {
        // The batch stays, because its next checks may be minutes away.
        if (failures > 0) this.problems.reportLoop(ANSWERING, error);
        await sleep(backoffMs(failures++, BACKOFF_MS_MAX), stopped);
      }
    }
  }

  #add({ id, transactionId, database, databaseInstance, prepareTimeMs, heartbeat, messages }: Check): void {
    const hasNoMarker = database === NO_DATABASE || messages.some(({ headers }) => "tallymq-pg-xact" in headers);
    if (heartbeat || hasNoMarker || this.#waiting.size >= WAITING_MAX) return;
    const named = database + databaseInstance;
    this.#waiting.set(id, { id, handle: transactionId, database: named, preparedMs: Number(prepareTimeMs) });
    this.#changed.notify();
  }
}

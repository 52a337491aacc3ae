import type { Received } from "../broker/protocol.js";
import { decode } from "../common/encoding.js";
import { causesOf, describe, type Problems } from "../common/problems.js";
import type { Subscription } from "../common/settings.js";
import { backoffMs, sleep } from "../common/time.js";
import { Reject, TallyError } from "../errors.js";
import type { Publisher } from "../sending/publisher.js";
import type { Database } from "../tables/database.js";
import { explain, isConflict, isConstraintViolation } from "../tables/failures.js";
import { type Failure, isVerdict, runHandler } from "./handling.js";
import { type Inbox, StaleDelivery } from "./inbox.js";

const CONFLICT_RETRIES_MAX = 10;
const CONFLICT_BACKOFF_MS_MAX = 250;
/** After so many lost connections, the message may be what breaks them. */
const FREE_LOSSES_MAX = 4;
const LOSSES_KEPT_MAX = 10_000;

/** `failed` uses an attempt, and `outage` does not. */
export type Outcome = { kind: "applied" } | { kind: "failed" | "outage"; error: unknown };

/** Runs a handler in the inbox's transaction, and tells the message's failures from outages. */
export class Applier<Tx> {
  readonly #lossesById = new Map<string, number>();

  constructor(
    private readonly subscription: Subscription<Tx>,
    private readonly database: Database<Tx>,
    private readonly inbox: Inbox,
    private readonly publisher: Publisher<Tx>,
    private readonly problems: Problems,
  ) {}

  /** Never throws. Once `abandoned` has aborted, the transaction does not commit. */
  async apply(message: Received, abandoned: AbortSignal): Promise<Outcome> {
    let outcome = await this.#applyOnce(message, abandoned);
    for (let retries = 0; retries < CONFLICT_RETRIES_MAX && isWorthRepeating(outcome); retries++) {
      if (!(await sleep(backoffMs(retries, CONFLICT_BACKOFF_MS_MAX), abandoned))) break;
      outcome = await this.#applyOnce(message, abandoned);
    }
    if (outcome.kind === "failed" && !abandoned.aborted) {
      await this.inbox.fence(message).catch((error) => {
        this.problems.logRarely("warn", "The fencing token of a failed attempt was not stored", describe(error));
      });
    }
    return outcome;
  }

  async #applyOnce(message: Received, abandoned: AbortSignal): Promise<Outcome> {
    // An ORM may replace the error of the work with that of its ROLLBACK, so the outcome is kept here.
    let outcome: Outcome | undefined;
    let isCommitting = false;
    try {
      const reading = await this.inbox.readHorizons();
      await this.database.adapter.transaction(async (tx) => {
        const db = this.database.session(tx);
        let failure: Failure | undefined;
        try {
          if (!(await this.inbox.claim(db, message, reading))) return;
          abandoned.throwIfAborted();
          failure = await runHandler(db, this.publisher, message.cause, () => this.#handle(message, tx, abandoned));
          if (!failure) await this.inbox.confirm(db, message);
          abandoned.throwIfAborted();
        } catch (error) {
          const isRefused = error instanceof Reject || error instanceof StaleDelivery;
          outcome = isRefused ? { kind: "failed", error } : { kind: "outage", error: explain(error) };
          throw error;
        }
        if (failure) {
          outcome = this.#judge(message, failure);
          throw new Error(`The handler has failed: ${describe(failure.error)}`);
        }
        isCommitting = true;
      });
      return outcome ?? { kind: "applied" };
    } catch (error) {
      if (outcome) return outcome;
      if (!isCommitting) return { kind: "outage", error: explain(error) };
      // If the COMMIT has succeeded after all, the next delivery is a duplicate.
      return this.#judge(message, { error, isConnectionLost: !isConstraintViolation(error) });
    }
  }

  #handle(message: Received, tx: Tx, abandoned: AbortSignal): unknown {
    if (message.compression) throw new Reject("The body is damaged, or too large for the broker to decompress.");
    return this.subscription.handler(decode(message, this.subscription.parse, abandoned), tx);
  }

  #judge({ id }: Received, { error, isConnectionLost }: Failure): Outcome {
    if (isVerdict(error) || isConflict(error)) return { kind: "failed", error };
    const hasMissedBroker = causesOf(error).some((cause) => cause instanceof TallyError && cause.retryable);
    return { kind: hasMissedBroker || (isConnectionLost && this.#isFreeLoss(id)) ? "outage" : "failed", error };
  }

  #isFreeLoss(id: string): boolean {
    if (this.#lossesById.size >= LOSSES_KEPT_MAX) this.#lossesById.clear();
    const losses = (this.#lossesById.get(id) ?? 0) + 1;
    this.#lossesById.set(id, losses);
    return losses <= FREE_LOSSES_MAX;
  }
}

function isWorthRepeating(outcome: Outcome): boolean {
  return outcome.kind !== "applied" && isConflict(outcome.error) && !isVerdict(outcome.error);
}

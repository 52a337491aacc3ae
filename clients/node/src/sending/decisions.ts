import type { Broker } from "../broker/broker.js";
import { describe, type Problems } from "../common/problems.js";
import { Condition, sleep } from "../common/time.js";
import type { TallyError } from "../errors.js";
import type { Transactions } from "../tables/database.js";
import { deleteRows } from "../tables/markers.js";
import { chunksOf } from "../tables/sql.js";
import type { Half } from "./resolver.js";
import type { Unconfirmed } from "./unconfirmed.js";

const ACTIVITY = "Deleting markers";
const CALLS_MAX = 128;
/** Further markers are left to pruning. */
const CONFIRMED_MAX = 50_000;
const DELETE_EVERY_MS = 1_000;
/** More than a failed decision takes in memory, so that a flush repeats 2,048 at most. */
const DECISION_BYTES = 4 << 10;

/** Sends decisions to the broker, and deletes each marker once its commit is confirmed. A check repeats a lost one. */
export class Decisions {
  readonly #changed = new Condition();
  readonly #confirmed = new Set<string>();
  #calls = 0;

  constructor(
    private readonly broker: Broker,
    private readonly database: Transactions,
    private readonly unconfirmed: Unconfirmed,
    private readonly problems: Problems,
  ) {}

  /** Returns once the call has begun. */
  async send(half: Half, hasCommitted: boolean): Promise<void> {
    await this.#admitCall();
    const delivery = this.#call(half, hasCommitted, false);
    const isOwn = half.transactionKey !== undefined;
    if (!isOwn) return;
    const repeat = () => this.#admitCall().then(() => this.#call(half, hasCommitted, true));
    this.unconfirmed.track(delivery, repeat, DECISION_BYTES);
  }

  async deleteMarkersUntil(stopped: AbortSignal): Promise<void> {
    while (await sleep(DELETE_EVERY_MS, stopped)) await this.#deleteMarkers();
  }

  /** Waits for the calls, and deletes their markers. */
  async drain(): Promise<void> {
    await this.#changed.until(() => this.#calls === 0);
    await this.#deleteMarkers();
  }

  async #admitCall(): Promise<void> {
    while (this.#calls >= CALLS_MAX) await this.#changed.until(() => this.#calls < CALLS_MAX);
    this.#calls++;
  }

  /** Returns false if it has failed, and is worth repeating. */
  async #call({ id, handle, transactionKey }: Half, hasCommitted: boolean, isRepeat: boolean): Promise<boolean> {
    try {
      await this.broker.call(hasCommitted ? "Commit" : "Rollback", { transactionId: handle });
      if (hasCommitted && this.#confirmed.size < CONFIRMED_MAX) this.#confirmed.add(id);
      return true;
    } catch (error) {
      const { code, retryable } = error as TallyError;
      // Another client has sent the commit, and then deleted the marker.
      if (code === "ALREADY_COMMITTED") return true;
      // The broker forgets only what is decided, here by a check long ago.
      if (code === "HANDLE_EXPIRED" && isRepeat) return true;
      if (code === "ALREADY_ROLLED_BACK") {
        const text = "The database has committed a message that the broker has rolled back.";
        this.problems.log("error", `${text} See \`tallymq transaction show ${id}\`.`);
        if (transactionKey !== undefined) this.unconfirmed.noteLost();
        return true;
      }
      this.problems.logRarely("warn", "A decision was not stored, and is left to a check", describe(error));
      if (retryable || !isRepeat) return false;
      // The broker may refuse it for ever, and every later flush would fail.
      this.unconfirmed.noteLost();
      return true;
    } finally {
      this.#calls--;
      this.#changed.notify();
    }
  }

  async #deleteMarkers(): Promise<void> {
    try {
      for (const ids of chunksOf([...this.#confirmed])) {
        await this.database.write((db) => deleteRows(db, ids));
        for (const id of ids) this.#confirmed.delete(id);
      }
      this.problems.clear(ACTIVITY);
    } catch (error) {
      this.problems.reportLoop(ACTIVITY, error);
    }
  }
}

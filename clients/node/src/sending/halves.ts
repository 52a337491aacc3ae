import { randomUUID } from "node:crypto";
import type { Broker } from "../broker/broker.js";
import type { PrepareRequest, Reply } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import type { Settings } from "../common/settings.js";
import { sizeOf } from "../common/sizes.js";
import { abortable, now, within } from "../common/time.js";
import { TallyError } from "../errors.js";
import type { Anchor, Derived } from "../tables/anchor.js";
import type { Transactions } from "../tables/database.js";
import { isDuplicateKey } from "../tables/failures.js";
import { instanceOf, ofServer } from "../tables/identity.js";
import { Checks } from "./checks.js";
import { Decisions } from "./decisions.js";
import type { Home } from "./home.js";
import { KeepingWatch } from "./keeping-watch.js";
import { Resolver } from "./resolver.js";
import { Unconfirmed } from "./unconfirmed.js";
import { Watcher } from "./watcher.js";

const UNDECIDED_MAX = 100_000;
/** Beyond this size, abandoned prepares are left to checks. */
const ABANDONED_BYTES_MAX = 8 << 20;
const ABANDONED_BYTES_EACH = 32 << 10;

type SenderSettings = Pick<Settings, "service" | "mode" | "checkAfterMs">;

/** Sends half messages, and runs all that decides them. */
export class HalfMessages {
  readonly #decisions: Decisions;
  readonly #watcher: Watcher;
  readonly #checks: Checks;
  readonly #keeping: KeepingWatch;
  readonly #unconfirmed: Unconfirmed;
  readonly #writes = new Set<Promise<void>>();
  readonly #abandoned = new Set<Promise<unknown>>();
  #abandonedBytes = 0;
  #hasPrepared = false;

  constructor(
    private readonly settings: SenderSettings,
    private readonly broker: Broker,
    database: Transactions,
    private readonly home: Home,
    private readonly problems: Problems,
  ) {
    const resolver = new Resolver(settings.service, database, home, problems);
    this.#unconfirmed = new Unconfirmed(settings.checkAfterMs);
    this.#decisions = new Decisions(broker, database, this.#unconfirmed, problems);
    this.#watcher = new Watcher(resolver, this.#decisions, problems);
    this.#checks = new Checks(broker, resolver, this.#decisions, this.#unconfirmed, problems);
    this.#keeping = new KeepingWatch(settings.service, database, problems);
  }

  /** Whether the broker has confirmed a decision for each half message of this process. */
  get areAllDecided(): boolean {
    return this.#writes.size === 0 && this.#watcher.size === 0 && this.#unconfirmed.isEmpty;
  }

  /** Runs the background loops. They never throw. */
  async runUntil(stopped: AbortSignal): Promise<void> {
    // A sender through the relay needs no broker, and a service that only consumes needs no producer's grant.
    const isHarmless = ({ code }: TallyError) =>
      this.settings.mode === "relay" || (code === "PERMISSION_DENIED" && !this.#hasPrepared);
    await Promise.all([
      this.home.beatUntil(stopped, this.problems),
      this.#watcher.runUntil(stopped),
      this.#decisions.deleteMarkersUntil(stopped),
      this.#checks.receiveUntil(stopped, this.settings.service, isHarmless),
      this.#checks.answerUntil(stopped),
      this.#keeping.runUntil(stopped, () => this.#hasPrepared),
    ]);
  }

  /** Stores half messages as one transaction of the broker, and inserts its marker. */
  async write(anchor: Anchor, messages: Derived[], signal?: AbortSignal): Promise<void> {
    const write = this.#write(anchor, messages, signal);
    this.#writes.add(write);
    try {
      await write;
    } finally {
      this.#writes.delete(write);
    }
  }

  /** Returns whether the broker has, in time, the decisions of all transactions that have ended by now. */
  async flush(timeoutMs: number, stopped: AbortSignal): Promise<boolean> {
    const deadline = now() + timeoutMs;
    // A rollback may have overtaken a publish, whose half message the watcher does not have yet.
    if (this.#writes.size > 0 && !(await within(timeoutMs, Promise.allSettled(this.#writes)))) return false;
    if (!(await this.#watcher.decideEnded(deadline - now(), stopped))) return false;
    return (await within(deadline - now(), this.#unconfirmed.confirm())) ?? false;
  }

  /** Waits for the open transactions too, and deletes the markers. */
  async drain(): Promise<void> {
    await Promise.all([this.#watcher.untilEmpty(), ...this.#abandoned]);
    await this.#decisions.drain();
  }

  async #write(anchor: Anchor, messages: Derived[], signal?: AbortSignal): Promise<void> {
    if (this.#watcher.size >= UNDECIDED_MAX) {
      throw new TallyError(`${UNDECIDED_MAX} messages wait for their transactions already.`, { retryable: true });
    }
    const database = await this.home.idOf(anchor);
    const preparedMs = Date.now();
    const { id, transactionId } = await this.#prepare(messages, database, signal);
    try {
      await anchor.insertMarker(id);
    } catch (cause) {
      throw isDuplicateKey(cause) ? checkedFirst(cause) : cause;
    } finally {
      // Even an INSERT that has failed here may have succeeded there, so the database decides in any case.
      const { transactionKey, identityKey } = anchor;
      const origin = { key: identityKey, untilMs: preparedMs + this.settings.checkAfterMs };
      this.#watcher.watch({ id, handle: transactionId, database, preparedMs, transactionKey, origin });
    }
  }

  async #prepare(messages: Derived[], database: string, signal?: AbortSignal) {
    const request = {
      producerGroup: this.settings.service,
      requestId: randomUUID(),
      checkAfterMs: this.settings.checkAfterMs,
      database: ofServer(database),
      databaseInstance: instanceOf(database),
      messages,
    };
    this.#hasPrepared = true;
    // An open circuit throws here, and leaves nothing to roll back.
    const call = this.broker.publish("Prepare", request);
    try {
      const reply = await abortable(call, signal);
      // A check on a copy of the database could decide such a message.
      if (reply.database !== request.database) {
        throw new TallyError("A server is too old for this library. Upgrade the servers first.");
      }
      return reply;
    } catch (error) {
      const refusal = error instanceof TallyError && !error.retryable ? error.code : undefined;
      const bytes = messages.reduce((sum, message) => sum + sizeOf(message), ABANDONED_BYTES_EACH);
      if (!refusal) this.#abandon(request, call, bytes);
      throw refusal === "ALREADY_ROLLED_BACK" ? checkedFirst(error) : error;
    }
  }

  /** Rolls back a message that gets no marker, and would hold up its key. A repeat of the request finds its handle. */
  #abandon(request: PrepareRequest, call: Promise<Reply<"Prepare">>, bytes: number): void {
    if (this.#abandonedBytes + bytes > ABANDONED_BYTES_MAX) {
      this.#unconfirmed.noteLost();
      return;
    }
    this.#abandonedBytes += bytes;
    const prepareAgain = () => this.broker.call("Prepare", request);
    const rollback = this.#rollBack(call.catch(prepareAgain)).finally(() => {
      this.#abandonedBytes -= bytes;
      this.#abandoned.delete(rollback);
    });
    this.#abandoned.add(rollback);
    this.#unconfirmed.track(rollback, () => this.#rollBack(prepareAgain()), bytes);
  }

  /** Returns false if it is worth repeating. After any failure, a check rolls the message back. */
  async #rollBack(prepared: Promise<Reply<"Prepare">>): Promise<boolean> {
    try {
      const { transactionId } = await prepared;
      await this.broker.call("Rollback", { transactionId });
    } catch (error) {
      const { code, retryable } = error as TallyError;
      if (retryable) return false;
      // A refusal of the repeat, as for a revoked grant, says nothing about the first attempt.
      if (code !== "ALREADY_ROLLED_BACK" && code !== "HANDLE_EXPIRED") this.#unconfirmed.noteLost();
    }
    return true;
  }
}

function checkedFirst(cause: unknown): TallyError {
  const text = "A check rolled the message back before its marker was written. Run the transaction again.";
  return new TallyError(`${text} If this recurs, raise \`checkAfterMs\`.`, { cause, retryable: true });
}

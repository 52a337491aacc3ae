import type { Broker } from "../broker/broker.js";
import type { Received } from "../broker/protocol.js";
import { describe, type Problems } from "../common/problems.js";
import { Condition, now, sleep, within } from "../common/time.js";
import { asksForDelay, Postpone, Reject, TallyError } from "../errors.js";
import { UNRECORDED, unrecorded } from "./dead-letter-rows.js";
import { Postponer } from "./postponer.js";

/** The most receipts of one call. */
const HELD_MAX = 1_000;
const REASON_LENGTH_MAX = 1_024;
const LINGER_MS = 25;
/** A shard without a leader must not delay the acknowledgements of the other shards for longer. */
const ACK_WAIT_MS_MAX = 250;
/** In place of the end of a lease that may be lost. */
const IN_DOUBT = 0;

/** Renews a consumer's leases until their outcomes are stored. If a call fails, the lease runs out. */
export class Leases {
  /** When each lease ends, on this process's clock. */
  readonly #held = new Map<Received, number>();
  readonly #postponer: Postponer;
  readonly #changed = new Condition();
  readonly #toAcknowledge: Received[] = [];
  /** The acknowledged messages for which the broker has not answered yet. */
  readonly #unconfirmed = new Set<Received>();
  /** The failed, postponed and released messages for which the broker has not answered yet. */
  readonly #returning = new Set<Received>();
  #isAcknowledging = false;
  /** Whether something waits for one of `#toAcknowledge`. */
  #isUrgent = false;

  /** @param onRoom - called when leases have ended */
  constructor(
    private readonly broker: Broker,
    private readonly leaseMs: number,
    private readonly problems: Problems,
    private readonly onRoom: () => void,
  ) {
    this.#postponer = new Postponer(broker);
  }

  /** How many more leases fit. */
  get room(): number {
    return HELD_MAX - this.#held.size;
  }

  /** How many messages are on their way back to the broker. */
  get returningCount(): number {
    return this.#returning.size;
  }

  hold(message: Received): void {
    this.#held.set(message, now() + this.leaseMs);
  }

  /** Returns whether another consumer may have the message, as after a pause of this process. */
  mayBeLost(message: Received): boolean {
    return (this.#held.get(message) ?? IN_DOUBT) <= now();
  }

  /** Stops renewing leases that have ended. */
  forget(messages: readonly Received[]): void {
    if (messages.length === 0) return;
    for (const message of messages) {
      this.#held.delete(message);
      this.#returning.delete(message);
    }
    this.#changed.notify();
    this.onRoom();
  }

  untilSettled(): Promise<void> {
    return this.#changed.until(() => this.#held.size === 0);
  }

  async renewUntil(stopped: AbortSignal): Promise<void> {
    while (await sleep(this.leaseMs / 3, stopped)) {
      if (this.#held.size > 0) void this.#renew([...this.#held.keys()]);
    }
  }

  /** Lets a suspect's lease use an attempt if it runs out. Returns false if that has failed. */
  beginAttempt({ receipt }: Received): Promise<boolean> {
    return this.broker.call("Extend", { receipts: [receipt], leaseMs: this.leaseMs, beginAttempt: true }).then(
      () => true,
      () => false,
    );
  }

  /** @param hasFollowers - whether more of its run is held, so that its key does not wait for this */
  acknowledge(message: Received, hasFollowers: boolean): void {
    this.#toAcknowledge.push(message);
    this.#unconfirmed.add(message);
    if (message.suspect || (message.keyHash && !hasFollowers)) this.#stopGathering();
    if (!this.#isAcknowledging) void this.#sendAcknowledgements();
  }

  /**
   * Reports what a handler has thrown, and gives up the rest of the message's run. It never throws.
   */
  async fail(message: Received, error: unknown, followers: readonly Received[]): Promise<void> {
    this.#returning.add(message);
    await this.#confirmPredecessors([message]);
    // 0 selects the group's backoff.
    const delayMs = asksForDelay(error) ? Math.max(1, Math.ceil(error.delayMs)) : 0;
    const deadLetter = error instanceof Reject;
    if (error instanceof Postpone) {
      await this.#settle([message], this.#postponer.postpone(message, delayMs));
    } else {
      const ending = unrecorded.has(message) ? UNRECORDED : "";
      // The broker's limit is in bytes, of which a character may have three.
      const lengthMax = ending ? REASON_LENGTH_MAX / 3 - ending.length : REASON_LENGTH_MAX;
      const reason = describe(error).slice(0, lengthMax) + ending;
      await this.#settle(
        [message],
        this.broker.call("Nack", { receipts: [message.receipt], reason, deadLetter, delayMs }),
      );
    }
    // The broker revokes the followers itself, except after a rejection.
    if (deadLetter) this.release(followers);
    else this.forget(followers);
  }

  /** Gives messages back without using an attempt. */
  release(messages: readonly Received[]): void {
    for (const message of messages) this.#returning.add(message);
    if (messages.length > 0) void this.#settle(messages, this.#release(messages));
  }

  async #release(messages: readonly Received[]): Promise<void> {
    await this.#confirmPredecessors(messages);
    try {
      // Last first, because a release revokes the later leases of its key.
      await this.broker.call("Release", { receipts: receiptsOf(messages).reverse() });
    } catch (error) {
      // Such a message is back already.
      if (!(error instanceof TallyError && error.code === "LEASE_LOST")) throw error;
    }
  }

  async #renew(messages: readonly Received[]): Promise<void> {
    let endsAt = now() + this.leaseMs;
    try {
      await this.broker.call("Extend", { receipts: receiptsOf(messages), leaseMs: this.leaseMs });
    } catch {
      // For a running handler, the inbox and the fencing token make a lost lease harmless.
      endsAt = IN_DOUBT;
    }
    // A renewal also succeeds for a message that another consumer has acknowledged, so it removes no doubt.
    for (const message of messages) if (!this.mayBeLost(message)) this.#held.set(message, endsAt);
  }

  /** The broker counts an attempt and applies a delay only for the first unacknowledged message of a key. */
  async #confirmPredecessors(messages: readonly Received[]): Promise<void> {
    const predecessors = this.#unconfirmedOfKeys(messages);
    if (predecessors.length > 0) this.#stopGathering();
    await this.#changed.until(() => !predecessors.some((each) => this.#unconfirmed.has(each)));
  }

  #unconfirmedOfKeys(messages: readonly Received[]): Received[] {
    const keys = keysOf(messages);
    return [...this.#unconfirmed].filter(({ keyHash }) => keys.has(keyHash));
  }

  #stopGathering(): void {
    this.#isUrgent = this.#toAcknowledge.length > 0;
    this.#changed.notify();
  }

  /** Acknowledgements gather while the previous call runs, and a little longer unless a key waits for one. */
  async #sendAcknowledgements(): Promise<void> {
    this.#isAcknowledging = true;
    while (this.#toAcknowledge.length > 0) {
      await this.#changed.until(() => this.#isUrgent, LINGER_MS);
      this.#isUrgent = false;
      const gathered = this.#toAcknowledge.splice(0);
      // If this call overtook a slow one, a crash would repeat a message without those that followed it.
      const messages = [...new Set([...this.#unconfirmedOfKeys(gathered), ...gathered])];
      await within(
        ACK_WAIT_MS_MAX,
        this.#settle(messages, this.broker.call("Ack", { receipts: receiptsOf(messages) })),
      );
    }
    this.#isAcknowledging = false;
  }

  async #settle(messages: readonly Received[], call: Promise<unknown>): Promise<void> {
    try {
      await call;
    } catch (error) {
      this.problems.logRarely("warn", "An outcome was not stored, so its message may come again", describe(error));
      // A lease that ends takes the rest of its run with it.
      const keys = keysOf(messages);
      for (const held of this.#held.keys()) if (keys.has(held.keyHash)) this.#held.set(held, IN_DOUBT);
    }
    for (const message of messages) this.#unconfirmed.delete(message);
    this.forget(messages);
  }
}

function receiptsOf(messages: readonly Received[]): string[] {
  return messages.map(({ receipt }) => receipt);
}

function keysOf(messages: readonly Received[]): Set<string> {
  return new Set(messages.flatMap(({ keyHash }) => keyHash || []));
}

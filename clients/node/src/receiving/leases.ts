import type { Broker } from "../broker/broker.js";
import type { Received } from "../broker/protocol.js";
import { describe, type Problems } from "../common/problems.js";
import { Condition, sleep, within } from "../common/time.js";
import { Reject, RetryLater } from "../errors.js";

/** The most receipts of one call. */
const HELD_MAX = 1_000;
const REASON_LENGTH_MAX = 1_024;
const LINGER_MS = 25;
/** A shard without a leader must not delay the acknowledgements of the other shards for longer. */
const ACK_WAIT_MS_MAX = 250;

/** Renews a consumer's leases until their outcomes are stored. If a call fails, the lease runs out. */
export class Leases {
  readonly #held = new Set<string>();
  readonly #changed = new Condition();
  readonly #toAcknowledge: Received[] = [];
  #isAcknowledging = false;

  constructor(
    private readonly broker: Broker,
    private readonly leaseMs: number,
    private readonly problems: Problems,
  ) {}

  /** How many more leases fit. */
  get room(): number {
    return HELD_MAX - this.#held.size;
  }

  hold(message: Received): void {
    this.#held.add(message.receipt);
  }

  untilSettled(): Promise<void> {
    return this.#changed.until(() => this.#held.size === 0);
  }

  async renewUntil(stopped: AbortSignal): Promise<void> {
    while (await sleep(this.leaseMs / 3, stopped)) {
      if (this.#held.size === 0) continue;
      // The inbox and the fencing token make a lost lease harmless.
      this.broker.call("Extend", { receipts: [...this.#held], leaseMs: this.leaseMs }).catch(() => {});
    }
  }

  /** Lets a suspect's lease use an attempt if it runs out. Returns false if that has failed. */
  beginAttempt({ receipt }: Received): Promise<boolean> {
    return this.broker.call("Extend", { receipts: [receipt], leaseMs: this.leaseMs, beginAttempt: true }).then(
      () => true,
      () => false,
    );
  }

  acknowledge(message: Received): void {
    this.#toAcknowledge.push(message);
    if (!this.#isAcknowledging) void this.#sendAcknowledgements();
  }

  fail(message: Received, error: unknown): void {
    const request = {
      receipts: [message.receipt],
      reason: describe(error).slice(0, REASON_LENGTH_MAX),
      deadLetter: error instanceof Reject,
      // 0 selects the group's backoff.
      delayMs: error instanceof RetryLater ? Math.max(1, Math.round(error.delayMs)) : 0,
    };
    void this.#settle(request.receipts, this.broker.call("Nack", request));
  }

  /** Gives messages back without using an attempt. */
  release(messages: readonly Received[]): void {
    const receipts = messages.map(({ receipt }) => receipt);
    if (receipts.length > 0) void this.#settle(receipts, this.broker.call("Release", { receipts }));
  }

  /** Acknowledgements gather while the previous call runs, and a little longer unless a key waits for one. */
  async #sendAcknowledgements(): Promise<void> {
    this.#isAcknowledging = true;
    while (this.#toAcknowledge.length > 0) {
      const isUrgent = this.#toAcknowledge.some(({ keyHash, suspect }) => keyHash || suspect);
      if (!isUrgent) await new Promise((resolve) => setTimeout(resolve, LINGER_MS));
      const receipts = this.#toAcknowledge.splice(0).map(({ receipt }) => receipt);
      await within(ACK_WAIT_MS_MAX, this.#settle(receipts, this.broker.call("Ack", { receipts })));
    }
    this.#isAcknowledging = false;
  }

  async #settle(receipts: readonly string[], call: Promise<unknown>): Promise<void> {
    try {
      await call;
    } catch (error) {
      this.problems.logRarely("warn", "An outcome was not stored, so its message may come again", describe(error));
    }
    for (const receipt of receipts) this.#held.delete(receipt);
    this.#changed.notify();
  }
}

import { setTimeout } from "node:timers/promises";
import type { Broker } from "../broker/broker.js";
import type { Received, Request } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import { now } from "../common/time.js";
import { TallyError } from "../errors.js";

const TOO_OLD = "Postponing needs TallyMQ 0.7.0 on every node and gateway, so this message uses an attempt";
const FALLBACK_MS = 60_000;
const LINGER_MS = 5;
const BLOCKED_PAUSE_MS = 1_000;
/** To share a call, a postponement may end later by this share of its delay, but by a second at most. */
const SLACK_SHARE = 0.01;
const SLACK_MS_MAX = 1_000;

/** Postponements that share a call. Any time from `dueAt` to `latestAt` suits them all. */
interface Batch {
  readonly messages: Received[];
  readonly isBlocked: boolean;
  dueAt: number;
  latestAt: number;
}

/** Postpones messages. On an older cluster it keeps the delay, at the cost of an attempt. */
export class Postponer {
  /** The batches that still gather, each with its call. */
  readonly #open = new Map<Batch, Promise<void>>();
  #fallbackUntil = 0;

  constructor(
    private readonly broker: Broker,
    private readonly problems: Problems,
  ) {}

  /** @param isBlocked - whether another session holds the message's rows, which must never use an attempt */
  postpone(message: Received, delayMs: number, isBlocked: boolean): Promise<void> {
    const slackMs = Math.min(delayMs * SLACK_SHARE, SLACK_MS_MAX);
    const dueAt = now() + delayMs;
    const latestAt = dueAt + slackMs;
    for (const [batch, call] of this.#open) {
      if (dueAt > batch.latestAt || latestAt < batch.dueAt || isBlocked !== batch.isBlocked) continue;
      batch.messages.push(message);
      batch.dueAt = Math.max(batch.dueAt, dueAt);
      batch.latestAt = Math.min(batch.latestAt, latestAt);
      return call;
    }
    const batch = { messages: [message], isBlocked, dueAt, latestAt };
    const call = setTimeout(Math.min(slackMs, LINGER_MS)).then(() => this.#send(batch));
    this.#open.set(batch, call);
    return call;
  }

  async #send(batch: Batch): Promise<void> {
    this.#open.delete(batch);
    const receipts = batch.messages.map(({ receipt }) => receipt);
    // The broker counts from the call, and takes a delay of 0 for a plain release.
    const request = { receipts, delayMs: Math.max(1, Math.ceil(batch.dueAt - now())) };
    const answer = now() < this.#fallbackUntil ? "refused" : await this.#release(request);
    if (answer === "delayed") return;
    // An older server releases the message without a delay, so asking it again would spin.
    if (answer === "released") this.#fallbackUntil = now() + FALLBACK_MS;
    if (!batch.isBlocked) {
      const { id, topic } = batch.messages[0] as Received;
      this.problems.logRarely("error", TOO_OLD, `${id} of ${topic}`);
      if (answer === "refused") await this.broker.call("Nack", { ...request, reason: TOO_OLD });
    } else if (answer === "refused") {
      // A released message is due at once, so it first waits here.
      await setTimeout(BLOCKED_PAUSE_MS);
      await this.broker.call("Release", { receipts });
    }
  }

  async #release(request: Request<"Release">): Promise<"delayed" | "released" | "refused"> {
    try {
      const { delayed } = await this.broker.call("Release", request);
      return delayed ? "delayed" : "released";
    } catch (error) {
      if (error instanceof TallyError && error.code === "UPGRADE_UNFINISHED") return "refused";
      throw error;
    }
  }
}

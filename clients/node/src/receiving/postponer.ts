import type { Broker } from "../broker/broker.js";
import type { Received, Request } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import { now } from "../common/time.js";
import { TallyError } from "../errors.js";

const TOO_OLD = "Postponing needs TallyMQ 0.7.0 on every node and gateway, so this message uses an attempt";
const FALLBACK_MS = 60_000;

/** Postpones messages. On an older cluster it keeps the delay, at the cost of an attempt. */
export class Postponer {
  #fallbackUntil = 0;

  constructor(
    private readonly broker: Broker,
    private readonly problems: Problems,
  ) {}

  async postpone({ id, topic, receipt }: Received, delayMs: number): Promise<void> {
    const request = { receipts: [receipt], delayMs };
    const answer = now() < this.#fallbackUntil ? "refused" : await this.#release(request);
    if (answer === "delayed") return;
    this.problems.logRarely("error", TOO_OLD, `${id} of ${topic}`);
    // An older server releases the message without a delay, so asking it again would spin.
    if (answer === "released") this.#fallbackUntil = now() + FALLBACK_MS;
    else await this.broker.call("Nack", { ...request, reason: TOO_OLD });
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

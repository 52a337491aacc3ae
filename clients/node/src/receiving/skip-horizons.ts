// A message that was skipped, purged or filtered has no inbox row. If it returned by itself, it would be applied after
// later messages of its key. Each delivery tells up to when the group has passed over messages of its queue. The inbox
// stores that skip horizon, because a restore may take it from the cluster. See clients/writing-a-client.md.
import type { Received } from "../broker/protocol.js";
import { now } from "../common/time.js";
import type { Transactions } from "../tables/database.js";
import type { InboxTables, SkipHorizon } from "../tables/inbox.js";

/** The broker recognizes the first two words. */
export const SKIPPED_BEFORE =
  "skipped before: the group has passed over messages of its time, and may have applied later ones of its key";
/** Less than a restore or a failover takes. */
const CACHED_MS = 2_000;

/** One handler's view of the skip horizons of its group and topic. */
export class SkipHorizons {
  #byQueue = new Map<number, SkipHorizon[]>();
  #expiresAt = 0;

  constructor(
    private readonly tables: InboxTables,
    private readonly database: Transactions,
  ) {}

  /**
   * Stores a delivery's horizon, and returns whether the group has passed over the message unless the inbox has it.
   * This precedes the handler's transaction, in which it would take MySQL's snapshot and hold up the queue.
   */
  async isSkipped(message: Received): Promise<boolean> {
    const returningMs = Number(message.returningTimeMs);
    const isOwn = (horizon: SkipHorizon) => horizon.source === message.skipHorizonSource;
    const isNews = Number(message.skipHorizonTimeMs) > (this.#byQueue.get(message.queue)?.find(isOwn)?.timeMs ?? 0);
    if (isNews) await this.database.write((db) => this.tables.storeSkipHorizon(db, message));
    if (isNews || (returningMs && this.#expiresAt <= now())) {
      const stored = await this.database.transaction((db) => this.tables.skipHorizons(db));
      this.#byQueue = Map.groupBy(stored, (horizon) => horizon.queue);
      this.#expiresAt = now() + CACHED_MS;
    }
    // This cluster's own horizons span the time that it has lost, so they do not stop what a shipper sends again.
    const stops = (horizon: SkipHorizon) => returningMs <= horizon.timeMs && !(message.mayBeLost && isOwn(horizon));
    return returningMs > 0 && (this.#byQueue.get(message.queue) ?? []).some(stops);
  }
}

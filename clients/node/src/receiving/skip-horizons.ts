// A message that was skipped, purged or filtered has no inbox row. If it returned by itself, it would be applied after
// later messages of its key. Each delivery tells up to when the group has passed over messages of its queue. The inbox
// stores that skip horizon, because a restore may take it from the cluster. See clients/writing-a-client.md.
import type { Received } from "../broker/protocol.js";
import { now } from "../common/time.js";
import type { Transactions } from "../tables/database.js";
import type { Horizons, InboxTables } from "../tables/inbox.js";

/** The broker recognizes the first two words. */
export const SKIPPED_BEFORE =
  "skipped before: the group has passed over messages of its time, and may have applied later ones of its key";
/** Less than a restore or a failover takes. */
const CACHED_MS = 2_000;

/** One handler's view of the skip horizons of its group and topic. */
export class SkipHorizons {
  #byQueue: Horizons = new Map();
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
    const isNews = Number(message.skipHorizonTimeMs) > (this.#byQueue.get(message.queue) ?? 0);
    if (isNews) await this.database.write((db) => this.tables.storeSkipHorizon(db, message));
    if (isNews || (returningMs && this.#expiresAt <= now())) {
      this.#byQueue = await this.database.transaction((db) => this.tables.skipHorizons(db));
      this.#expiresAt = now() + CACHED_MS;
    }
    return returningMs > 0 && returningMs <= (this.#byQueue.get(message.queue) ?? 0);
  }
}

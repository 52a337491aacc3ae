import type { BrokerConnection } from "./broker.js";
import type { Database } from "./database.js";

export interface Settings<Db> {
  /** The producer group and the consumer group. Each database needs its own. */
  group: string;
  database: Database<Db>;
  leaseMs?: number;
  /** From Prepare to the first check, which aborts a transaction that has no marker yet. 0: the broker's setting. */
  checkAfterMs?: number;
  heartbeatMs?: number;
  broker?: BrokerConnection;
}

export const DEFAULTS = { leaseMs: 30_000, checkAfterMs: 0, heartbeatMs: 10_000 };

/** What the parts of a service share. */
export interface Context<Db = unknown> extends Required<Settings<Db>> {
  stopping: AbortSignal;
  /** Fires when close() has waited long enough. */
  abandoning: AbortSignal;
}

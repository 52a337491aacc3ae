import type { Received } from "../broker/protocol.js";
import { causesOf } from "../common/problems.js";
import { TallyError } from "../errors.js";
import type { SagaCommand } from "../types.js";
import { isVerdict } from "./handling.js";

/** Calls the handler. */
export type Handle<Tx> = (tx: Tx, saga?: SagaCommand) => Promise<void>;

/**
 * `failed` uses an attempt unless its error is a Postpone, and `outage` does not. Nor does `blocked`: another session
 * holds the message's rows, so its handler has not run.
 */
export type Outcome =
  | { kind: "applied" | "duplicate" }
  | { kind: "failed" | "outage"; error: unknown }
  | { kind: "blocked"; delayMs: number };

/** Runs the attempts of one consumer, and tells a message's failures from outages. */
export interface Applier<Tx> {
  /** Fails if the database lacks something that the attempts need. */
  verify(): Promise<void>;
  /** Never throws. Once `abandoned` has aborted, nothing commits. */
  apply(message: Received, handle: Handle<Tx>, abandoned: AbortSignal): Promise<Outcome>;
}

/** Without a database there is no inbox, so each delivery calls the handler. */
export const atLeastOnce: Applier<undefined> = {
  async verify() {},
  async apply(_message, handle) {
    try {
      await handle(undefined);
      return { kind: "applied" };
    } catch (error) {
      return { kind: hasMissedBroker(error) && !isVerdict(error) ? "outage" : "failed", error };
    }
  },
};

export function hasMissedBroker(error: unknown): boolean {
  return causesOf(error).some((cause) => cause instanceof TallyError && cause.retryable);
}

import { setTimeout } from "node:timers/promises";

/** Thrown by a handler, it makes the message a dead letter at once. */
export class Reject extends Error {}
/** The database or the broker cannot be used now. A message waits, and uses no attempt. */
export class Unavailable extends Error {}
/** The database connection broke during a transaction. */
export class ConnectionLost extends Error {}
/** The transaction may have committed. If so, its messages will be delivered. */
export class OutcomeUnknown extends ConnectionLost {}

/** Returns the text of an error and of its causes. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause ? `${error.message}: ${describe(error.cause)}` : error.message;
}

export function report(error: unknown): void {
  console.error(describe(error));
}

/** Repeats a step until the signal. After a failure it reports the error and pauses for a second. */
export async function repeat(signal: AbortSignal, step: () => Promise<void>): Promise<void> {
  while (!signal.aborted) {
    try {
      await step();
    } catch (error) {
      if (signal.aborted) return;
      report(error);
      await setTimeout(1000);
    }
  }
}

// Receives messages so that each uses attempts only for its own failures.
import { setTimeout } from "node:timers/promises";
import type { Received } from "./broker.js";
import type { Context } from "./context.js";
import { ConnectionLost, describe, Reject, repeat, report, Unavailable } from "./errors.js";

const WAIT_MS = 1000; // A shutdown waits for the last Receive, because a cancelled one could lease a message.
const FREE_LOSSES_MAX = 4;
const TRACKED_MESSAGES_MAX = 10_000;

type Work = (message: Received) => Promise<void>;

const losses = new Map<string, number>(); // By message id: the database connections that broke under its handler.
const deliveries = new Set<{ suspect: boolean; done: Promise<void> }>(); // All that run or wait in this process.

/** Runs one worker until the service stops. It acknowledges each message once work has succeeded. */
export function consume(context: Context, topic: string, work: Work): Promise<void> {
  const { broker, group, leaseMs, stopping } = context;
  const options = { leaseMs, waitMs: WAIT_MS, decompress: true, refundExpired: true, manualAttempts: true };
  return repeat(stopping, async () => {
    const [message] = (await broker.call("Receive", { topic, consumerGroup: group, ...options })).messages;
    if (!message) return;
    const renew = () => void broker.call("Extend", { receipts: [message.receipt], leaseMs }).catch(report);
    const renewal = setInterval(renew, leaseMs / 3);
    await isolateSuspects(message, leaseMs, () => deliver(context, message, work)).finally(() =>
      clearInterval(renewal),
    );
  });
}

/** Returns a message's body, unless the broker could not decompress it. */
export function bodyOf(message: Received): Buffer {
  if (message.compression) throw new Error("the compressed body is damaged or too large");
  return message.body;
}

/** A suspect may be what killed a consumer, so it runs alone. The wait is limited, as a handler may hang. */
async function isolateSuspects({ suspect }: Received, waitMsMax: number, run: () => Promise<void>): Promise<void> {
  const earlier = [...deliveries].filter((other) => suspect || other.suspect).map((other) => other.done);
  const wait = () => Promise.race([Promise.allSettled(earlier), setTimeout(waitMsMax, null, { ref: false })]);
  const delivery = { suspect, done: earlier.length > 0 ? wait().then(run) : run() };
  deliveries.add(delivery);
  // A suspect that hangs has had its time alone after its own wait and one more.
  if (suspect) globalThis.setTimeout(() => deliveries.delete(delivery), 2 * waitMsMax).unref();
  await delivery.done.finally(() => deliveries.delete(delivery));
}

/** Throws after a Release, so that the worker pauses: the message is due again at once. */
async function deliver({ broker, leaseMs, stopping }: Context, message: Received, work: Work): Promise<void> {
  const receipts = [message.receipt];
  try {
    if (stopping.aborted) throw new Unavailable("the service is stopping");
    if (message.suspect) await broker.call("Extend", { receipts, leaseMs, beginAttempt: true });
    await work(message);
  } catch (error) {
    if (!usesAttempt(message, error)) {
      await broker.call("Release", { receipts });
      throw error;
    }
    console.error(`failed ${message.id}: ${describe(error)}`);
    await broker.call("Nack", { receipts, reason: describe(error), deadLetter: error instanceof Reject });
    return;
  }
  await broker.call("Ack", { receipts });
}

/** A lost connection is usually not the message's fault, unless that message loses one after another. */
function usesAttempt({ id }: Received, error: unknown): boolean {
  if (!(error instanceof ConnectionLost)) return !(error instanceof Unavailable);
  if (losses.size > TRACKED_MESSAGES_MAX) losses.clear();
  const count = (losses.get(id) ?? 0) + 1;
  losses.set(id, count);
  return count > FREE_LOSSES_MAX;
}

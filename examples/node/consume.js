// Receives messages so that each uses attempts only for its own failures. See docs/guides/other-languages.md.
import { ConnectionLost, call } from "./connections.js";

const LEASE_MS = Number(process.env.LEASE_MS ?? 30_000);
const FREE_LOSSES_MAX = 4;
const TRACKED_MESSAGES_MAX = 10_000;

/** No message could be handled now, for example because the database is down. */
export class Unavailable extends Error {}
/** The message is to become a dead letter at once. */
export class Rejected extends Error {}

const losses = new Map(); // By message id: the database connections that broke under its handler.
const running = new Set(); // The handlers that have started or wait for their turn.

/**
 * Waits for a message, and acknowledges it once work(message) has succeeded. Several calls may run at once.
 * If it throws, pause before the next call: a message that was given back is due again at once.
 */
export async function consumeOne(topic, consumerGroup, work) {
  const options = { waitMs: 20_000, leaseMs: LEASE_MS, decompress: true, refundExpired: true, manualAttempts: true };
  const [message] = (await call("receive", { topic, consumerGroup, ...options })).messages;
  if (!message) return;
  const receipts = [message.receipt];
  const renewal = setInterval(() => call("extend", { receipts, leaseMs: LEASE_MS }).catch(() => {}), LEASE_MS / 3);
  try {
    await inTurn(message, () => work(message));
  } catch (error) {
    if (!usesAttempt(message, error)) {
      console.log("waiting", message.id, error.message);
      await call("release", { receipts });
      throw error;
    }
    console.log("failed", message.id, error.message);
    await call("nack", { receipts, reason: error.message, deadLetter: error instanceof Rejected });
    return;
  } finally {
    clearInterval(renewal);
  }
  await call("ack", { receipts });
}

/** Returns a message's body, unless the broker could not decompress it. */
export function bodyOf(message) {
  if (message.compression) throw new Error("the compressed body is damaged or too large");
  return message.body;
}

/** Runs a handler. A suspect may be what killed a consumer, so it runs alone, and a crash then uses its attempt. */
async function inTurn({ suspect, receipt }, handler) {
  const earlier = [...running].filter((other) => suspect || other.suspect).map((other) => other.done);
  const start = async () => {
    await Promise.allSettled(earlier);
    if (suspect) {
      await call("extend", { receipts: [receipt], leaseMs: LEASE_MS, beginAttempt: true }).catch((error) => {
        throw new Unavailable(error.message);
      });
    }
    await handler();
  };
  const turn = { suspect, done: start() };
  running.add(turn);
  await turn.done.finally(() => running.delete(turn));
}

/** A lost connection is usually not the message's fault, unless that message loses one after another. */
function usesAttempt({ id }, error) {
  if (!(error instanceof ConnectionLost)) return !(error instanceof Unavailable);
  if (losses.size > TRACKED_MESSAGES_MAX) losses.clear();
  losses.set(id, (losses.get(id) ?? 0) + 1);
  return losses.get(id) > FREE_LOSSES_MAX;
}

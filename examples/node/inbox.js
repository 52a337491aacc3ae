// Follows docs/guides/other-languages.md. It suits any application.
import { pool, transaction } from "./connections.js";
import { Rejected, Unavailable, bodyOf, consumeOne } from "./consume.js";

const INSERT_INBOX = `INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
  VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING`;
const LOCK_KEY = `INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms)
  VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000)
  ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, changed_ms = excluded.changed_ms
  WHERE excluded.token > tallymq_turn.token`;
const SELECT_NEWER = `SELECT 1 FROM tallymq_turn
  WHERE consumer_group = $1 AND topic = $2 AND turn IN ($3, 'queue ' || CAST($4 AS integer)) AND token > $5`;
const RENEW_INBOX = `UPDATE tallymq_inbox SET created_ms = GREATEST(created_ms, $1)
  WHERE consumer_group = $2 AND message_id IN ($3, $4)`;
const SELECT_HORIZON = `SELECT CASE WHEN row_security_active('tallymq_pruned') THEN 'hidden'
  WHEN COUNT(*) > 0 THEN 'pruned' ELSE 'kept' END
  FROM tallymq_pruned WHERE consumer_group = $1 AND topic = $2 AND queue = $3 AND before_ms > $4`;

const PRUNED = "inbox pruned"; // A redrive recognizes this reason.

class Stale extends Error {}

const isOrdered = (message) => message.fencingToken !== "0";
const keyOf = (group, message) => [group, message.topic, message.keyHash, message.queue, message.fencingToken];
const timeOf = (message) => Math.max(message.visibleTimeMs, message.replayEpoch);

/** Waits for a message and runs handle(db, message) in a transaction, unless the group has applied it before. */
export const receiveOnce = (topic, group, handle) =>
  consumeOne(topic, group, async (message) => console.log(await apply(group, message, handle), message.id));

async function apply(group, message, handle) {
  let reachedHandler = false;
  try {
    return await transaction(async (db) => {
      if (!(await claim(db, group, message))) return "duplicate";
      await admit(db, group, message);
      reachedHandler = true;
      await handle(db, { ...message, body: bodyOf(message) });
      await db.query("SELECT 1"); // After an error that the handler caught, COMMIT would roll back silently.
      return "applied";
    });
  } catch (error) {
    if (!reachedHandler && !(error instanceof Stale || error instanceof Rejected)) throw new Unavailable(error.message);
    // A failed attempt fences earlier ones too.
    if (isOrdered(message)) await pool.query(LOCK_KEY, keyOf(group, message)).catch(() => {});
    throw error;
  }
}

/** Inserts the inbox rows, and returns false for a duplicate. */
async function claim(db, group, message) {
  let isNew = true;
  for (const id of [message.inboxId, message.outboxId].filter(Boolean)) {
    const inserted = await db.query(INSERT_INBOX, [group, id, message.topic, message.queue, message.offset]);
    isNew &&= inserted.rowCount === 1;
  }
  // Only after a write does COMMIT wait for a synchronous replica.
  if (!isNew) await db.query(RENEW_INBOX, [timeOf(message), group, message.inboxId, message.outboxId]);
  return isNew;
}

/** Locks the key, and throws if the delivery is stale or its inbox row may have been pruned. */
async function admit(db, group, message) {
  if (isOrdered(message)) {
    await db.query(LOCK_KEY, keyOf(group, message));
    const newer = await db.query(SELECT_NEWER, keyOf(group, message));
    if (newer.rowCount > 0) throw new Stale("stale delivery: a later one of this key came first");
  }
  const firstTime = Math.max(Number(message.firstCopyTimeMs) || message.visibleTimeMs, message.replayEpoch);
  const values = [group, message.topic, message.queue, firstTime];
  const [[horizon]] = (await db.query({ text: SELECT_HORIZON, values, rowMode: "array" })).rows;
  if (horizon === "pruned") throw new Rejected(PRUNED);
  if (horizon !== "kept") throw new Error("row-level security may hide the horizon");
}

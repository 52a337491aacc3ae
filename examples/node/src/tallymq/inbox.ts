// Applies a message once, however often it is delivered.
import type { Received } from "./broker.js";
import { bodyOf } from "./consume.js";
import type { Context } from "./context.js";
import type { Sql } from "./database.js";
import { Reject, report, Unavailable } from "./errors.js";
import { type Publish, transaction } from "./send.js";

const INSERT_INBOX = `INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
  VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING RETURNING 1`;
const LOCK_KEY = `INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms)
  VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000)
  ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, changed_ms = excluded.changed_ms
  WHERE excluded.token > tallymq_turn.token`;
const SELECT_NEWER = `SELECT 1 FROM tallymq_turn
  WHERE consumer_group = $1 AND topic = $2 AND turn IN ($3, 'queue ' || CAST($4 AS integer)) AND token > $5`;
const RENEW_INBOX = `UPDATE tallymq_inbox SET created_ms = GREATEST(created_ms, $1)
  WHERE consumer_group = $2 AND message_id IN ($3, $4)`;
const SELECT_DIFFERENT = `SELECT 1 FROM tallymq_inbox
  WHERE consumer_group = $1 AND message_id = $2 AND queue_offset < 0 AND queue_offset <> $3`;
const SELECT_HORIZON = `SELECT CASE WHEN row_security_active('tallymq_pruned') THEN 'hidden'
  WHEN COUNT(*) > 0 THEN 'pruned' ELSE 'kept' END AS horizon
  FROM tallymq_pruned WHERE consumer_group = $1 AND topic = $2 AND queue = $3 AND before_ms > $4`;

const PRUNED = "inbox pruned"; // A redrive recognizes this reason.
const DIFFERS =
  "is skipped, although its key or body differs from the copy that was applied. " +
  "If the handler that published it ran only once, that handler has repeated a number in derived_from";

class Stale extends Error {}

export type Handler<Db> = (message: Received, db: Db, publish: Publish) => Promise<unknown>;

const isOrdered = (message: Received) => message.fencingToken !== "0";
const keyOf = (group: string, { topic, keyHash, queue, fencingToken }: Received) => [
  group,
  topic,
  keyHash,
  queue,
  fencingToken,
];
const timeOf = (message: Received, copyTimeMs = 0) =>
  Math.max(copyTimeMs || Number(message.visibleTimeMs), Number(message.replayEpoch));

/** Runs the handler in one transaction with the message's inbox rows, unless they exist. */
export async function applyOnce<Db>(context: Context<Db>, message: Received, handle: Handler<Db>): Promise<void> {
  const { database, group } = context;
  let reachedHandler = false;
  const apply = async (db: Db, publish: Publish, sql: Sql) => {
    if (!(await claim(sql, group, message))) return;
    await admit(sql, group, message);
    reachedHandler = true;
    await handle({ ...message, body: bodyOf(message) }, db, publish);
  };
  try {
    await transaction(context, apply, message.cause);
  } catch (cause) {
    context.abandoning.throwIfAborted(); // This uses no attempt, and a stuck statement may still lock the key.
    const isOwnFault = reachedHandler || cause instanceof Stale || cause instanceof Reject;
    if (!isOwnFault) throw new Unavailable("the inbox is unavailable", { cause });
    // A failed attempt fences earlier ones too.
    if (isOrdered(message)) await database((_db, sql) => sql(LOCK_KEY, ...keyOf(group, message))).catch(report);
    throw cause;
  }
}

/** Inserts the inbox rows, and returns false for a duplicate. */
async function claim(sql: Sql, group: string, message: Received): Promise<boolean> {
  const { inboxId, outboxId, derivedHash } = message;
  let isNew = true;
  for (const id of [inboxId, outboxId].filter(Boolean)) {
    const offset = id === outboxId && derivedHash ? derivedHash : message.offset;
    const inserted = await sql(INSERT_INBOX, group, id, message.topic, message.queue, offset);
    isNew &&= inserted.length === 1;
  }
  if (isNew) return true;
  // Only after a write does COMMIT wait for a synchronous replica.
  await sql(RENEW_INBOX, timeOf(message), group, inboxId, outboxId);
  const different = derivedHash ? await sql(SELECT_DIFFERENT, group, outboxId, derivedHash) : [];
  if (different.length > 0) report(`message ${message.id} of ${message.topic} ${DIFFERS}`);
  return false;
}

/** Locks the key, and throws if the delivery is stale or its inbox row may have been pruned. */
async function admit(sql: Sql, group: string, message: Received): Promise<void> {
  if (isOrdered(message)) {
    await sql(LOCK_KEY, ...keyOf(group, message));
    const newer = await sql(SELECT_NEWER, ...keyOf(group, message));
    if (newer.length > 0) throw new Stale("stale delivery: a later one of this key came first");
  }
  const firstTime = timeOf(message, Number(message.firstCopyTimeMs));
  const [row] = await sql<{ horizon: string }>(SELECT_HORIZON, group, message.topic, message.queue, firstTime);
  if (row?.horizon === "pruned") throw new Reject(PRUNED);
  if (row?.horizon !== "kept") throw new Error("row-level security may hide the horizon");
}

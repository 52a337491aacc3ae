// Sends messages if and only if a database transaction commits.
import { randomUUID } from "node:crypto";
import type { Message } from "./broker.js";
import type { Context } from "./context.js";
import { confine, type Sql, transact } from "./database.js";
import { OutcomeUnknown, report, Unavailable } from "./errors.js";
import { identify } from "./identity.js";
import { Scope, scopes, TOO_LATE } from "./pool.js";

const INSERT_MARKER = `INSERT INTO tallymq_txn (txn_id, state, created_ms)
  VALUES ($1, 1, EXTRACT(EPOCH FROM clock_timestamp()) * 1000)`;
const DELETE_MARKER = `DELETE FROM tallymq_txn WHERE txn_id = $1 AND state = 1`;

type Prepared = { transactionId: string; id: string };
/** Adds a message to the transaction. Bytes are sent as they are, and any other body as JSON. */
export type Publish = (topic: string, body: unknown, options?: Omit<Message, "topic" | "body" | "derivedFrom">) => void;

/** Runs work, and then prepares its messages. The rows are locked by then, so a key's messages keep commit order. */
export async function transaction<Db, T>(
  context: Context<Db>,
  work: (db: Db, publish: Publish, sql: Sql) => Promise<T>,
  cause?: string,
): Promise<T> {
  const messages: Message[] = [];
  const scope = new Scope();
  let prepared: Prepared | undefined;
  const result = await transact(context.database, async (db, sql) => {
    const result = await confine(scope, sql, context.abandoning, async () => {
      const result = await work(db, publisher(scope, messages, cause), sql);
      // Such a sender's rows are in its caller's transaction, in another pool, or in an ORM's query that never ran.
      if (cause === undefined && scope.hasPublished && !scope.hasQueried) {
        scope.refuse("the transaction published without a statement: change the rows through the given db, with await");
      }
      return result;
    });
    if (messages.length > 0) {
      prepared = await prepare(context, messages, await identify(sql));
      await sql(INSERT_MARKER, prepared.id); // Fails if a check has fenced this transaction.
    }
    if (scope.refusal) throw scope.refusal; // A statement without await may have come during Prepare.
    context.abandoning.throwIfAborted();
    scope.isDecided = true;
    return result;
  }).catch(async (error) => {
    scope.isDecided = true;
    if (prepared && !(error instanceof OutcomeUnknown)) await rollBack(context, prepared).catch(report);
    throw error;
  });
  if (prepared) await commit(context, prepared).catch(report); // After a failure, a check finds the marker.
  return result;
}

/** A handler's messages get ids that are derived from its cause, so that the next inbox skips a second run's copies. */
function publisher(scope: Scope, messages: Message[], cause = ""): Publish {
  return (topic, body, { tag = "", ...options } = {}) => {
    if (!scope.isOpen) scope.refuse(TOO_LATE);
    scope.hasPublished = true;
    const number = 1 + messages.filter((other) => other.topic === topic && other.tag === tag).length;
    const isBytes = body instanceof Uint8Array;
    messages.push({
      ...options,
      topic,
      tag,
      headers: { ...(!isBytes && { "content-type": "application/json" }), ...options.headers },
      body: isBytes ? Buffer.from(body) : Buffer.from(JSON.stringify(body)),
      derivedFrom: cause && `${cause}:${number}`,
    });
  };
}

async function prepare(context: Context, messages: Message[], database: string): Promise<Prepared> {
  const { broker, group, checkAfterMs } = context;
  const request = { producerGroup: group, requestId: randomUUID(), messages, database, checkAfterMs };
  try {
    return await broker.call("Prepare", request);
  } catch (error) {
    // The messages may be stored, and would hold up their keys until a check. A repeat reveals their transaction.
    if (error instanceof Unavailable)
      broker
        .call("Prepare", request)
        .then((late) => rollBack(context, late))
        .catch(report);
    throw error;
  }
}

/** Makes the messages visible. The marker may be deleted only after the broker has confirmed that. */
export async function commit({ broker, database }: Context, { transactionId, id }: Prepared): Promise<void> {
  await broker.call("Commit", { transactionId });
  await scopes.run(undefined, () => database((_db, sql) => sql(DELETE_MARKER, id)));
}

export async function rollBack({ broker }: Context, { transactionId }: Prepared): Promise<void> {
  await broker.call("Rollback", { transactionId });
}

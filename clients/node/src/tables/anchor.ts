import type { Outgoing } from "../common/encoding.js";
import { isSettingMissing, NoTransaction } from "./failures.js";
import { deleteRows } from "./markers.js";
import { type Fragment, join, type Session, sql } from "./sql.js";

/** On PostgreSQL, the ids of the transaction's anchors. One setting holds all, because a session never drops a name. */
export const ANCHORS = sql`current_setting('tallymq.anchors', true)`;
const RELAY_COLUMNS = sql`topic, message_key, tag, headers, body_bytes, deliver_at`;

/** A message of a transaction. `derivedFrom` is empty outside a handler. */
export type Derived = Outgoing & { readonly derivedFrom: string };

/** Returns the expression that tells an open transaction from all others: its id, or on MySQL its connection's. */
export function transactionKey(db: Session): Fragment {
  return db.isPostgres ? sql`pg_current_xact_id()::text` : sql`CAST(CONNECTION_ID() AS CHAR)`;
}

/**
 * Ties the rows of publishes to the transaction and the savepoint in which they began.
 *
 * The application may roll back while a publish waits for the broker, as when another branch of `Promise.all` fails.
 * A plain INSERT would then commit by itself, with the outer transaction, or in the connection's next one. So the INSERT
 * depends on something that this rollback undoes: a local setting on PostgreSQL, and a temporary fence row on MySQL.
 */
export class Anchor {
  #isLastRow = false;
  #isKept = false;

  constructor(
    readonly db: Session,
    readonly transactionKey: string,
    readonly identityKey: string,
    private readonly id: string,
  ) {}

  /** Makes the next INSERT remove the anchor. */
  endWithNextRow(): void {
    this.#isLastRow = !this.#isKept;
  }

  /** Lets only a rollback remove the anchor, whatever the other publishes that share it do. */
  keep(): void {
    this.#isKept = true;
    this.#isLastRow = false;
  }

  /** Returns whether the anchor is still set, in the transaction of the given session. */
  isSetIn(session: Session): Promise<boolean> {
    return session.stamped((db, stamp) => db.exists(sql`SELECT 1 ${this.#condition(stamp)}`));
  }

  /** Fails if a check has fenced the id. */
  async insertMarker(id: string): Promise<void> {
    const { db } = this;
    if (!db.isPostgres && this.#isLastRow) {
      // The anchor's row becomes the marker, which saves its DELETE. A fence row makes this fail as it would an INSERT.
      await db.run(
        sql`UPDATE tallymq_txn SET txn_id = ${id}, state = 1, created_ms = ${db.clock} WHERE txn_id = ${this.id}`,
      );
      return;
    }
    const select = (ifSet: Fragment) => sql`SELECT ${db.id(id)}, 1, ${db.clock} ${ifSet}`;
    await this.#insert(sql`tallymq_txn (txn_id, state, created_ms)`, select);
  }

  /** Inserts rows that `tallymq relay` sends. Their ids have the order of the messages. */
  insertForRelay(messages: readonly Derived[]): Promise<void> {
    const { db } = this;
    const into = sql`tallymq_messages (${RELAY_COLUMNS})`;
    const rows = messages.map((message) => relayValues(db, message));
    if (rows.length === 1) return this.#insert(into, (ifSet) => sql`SELECT ${rows} ${ifSet}`);
    const numbered = rows.map((row, place) => sql`${db.number(place)}, ${row}`);
    if (db.isPostgres) {
      const given = sql`(VALUES ${numbered.map((row) => sql`(${row})`)}) AS given (place, ${RELAY_COLUMNS})`;
      return this.#insert(into, (ifSet) => sql`SELECT ${RELAY_COLUMNS} FROM ${given} ${ifSet} ORDER BY place`);
    }
    // MySQL and MariaDB spell VALUES differently.
    const given = sql`WITH given (place, ${RELAY_COLUMNS}) AS (SELECT ${join(numbered, " UNION ALL SELECT ")})`;
    return this.#insert(
      into,
      (ifSet) => sql`${given} SELECT ${RELAY_COLUMNS} FROM given WHERE EXISTS (SELECT 1 ${ifSet}) ORDER BY place`,
    );
  }

  /** Keeps the transaction from committing. Returns false if a rollback has undone the anchor. It never throws. */
  async doom(): Promise<boolean> {
    const { db } = this;
    if (!db.isPostgres && !(await this.isSetIn(db).catch(() => false))) return false;
    try {
      if (db.isPostgres) {
        // No such setting exists, and any error aborts PostgreSQL's transaction.
        const failing = sql`SELECT current_setting('a publish of TallyMQ has failed')`;
        await db.stamped((own, stamp) => own.run(sql`${failing} ${this.#condition(stamp)}`));
      } else {
        // MySQL has no aborted state, and after a ROLLBACK the application's next statements would commit.
        await db.run(sql`KILL CONNECTION_ID()`);
      }
      return !db.isPostgres;
    } catch (error) {
      // Both statements fail when they take effect. But an ORM may also refuse those of a savepoint that has ended.
      return !db.isPostgres || isSettingMissing(error);
    }
  }

  async #insert(into: Fragment, select: (ifSet: Fragment) => Fragment): Promise<void> {
    const { db, id } = this;
    const insert = (stamp: Fragment) => sql`INSERT INTO ${into} ${select(this.#condition(stamp))}`;
    if (db.isPostgres) {
      // The condition names no row, so it is evaluated once, before the first row removes the anchor.
      const result = this.#isLastRow ? setAnchors(sql`replace(${ANCHORS}, ${id}::text, '')`) : sql`1`;
      const isInserted = await db.stamped((own, stamp) => own.exists(sql`${insert(stamp)} RETURNING ${result}`));
      if (!isInserted) throw new NoTransaction();
    } else {
      // If the anchor is gone, so is the application's work, and the message shares its fate.
      await db.stamped((own, stamp) => own.run(insert(stamp)));
      if (this.#isLastRow) await deleteRows(db, [id]);
    }
  }

  /** @param stamp - is stored even if the anchor is gone. It has only digits, so no id can match it. */
  #condition(stamp: Fragment): Fragment {
    // A locking read takes no snapshot, so the application's first read still sees what it would have seen.
    return this.db.isPostgres
      ? sql`WHERE strpos(concat(${ANCHORS}, ${stamp}), ${this.id}::text) > 0`
      : sql`FROM tallymq_txn AS anchor WHERE anchor.txn_id = ${this.id} FOR UPDATE`;
  }
}

function relayValues(db: Session, message: Derived): Fragment {
  const { derivedFrom, keys, priority } = message;
  // The fields that have no column travel as headers, which the relay takes out again.
  const headers = JSON.stringify({
    ...message.headers,
    ...(derivedFrom && { "tallymq-derived": derivedFrom }),
    ...(keys.length > 0 && { "tallymq-keys": keys }),
    ...(priority > 0 && { "tallymq-priority": priority }),
  });
  const base64 = message.body.toString("base64");
  const body = db.isPostgres ? sql`decode(${base64}::text, 'base64')` : sql`FROM_BASE64(${base64})`;
  // The server converts the time, because drivers assume that the session has the process's time zone.
  const seconds = sql`NULLIF(${db.number(message.deliveryTimeMs)}, 0) / 1000.0`;
  const time = db.isPostgres ? sql`to_timestamp(${seconds})` : sql`FROM_UNIXTIME(${seconds})`;
  return sql`${message.topic}, ${message.key}, ${message.tag}, ${headers}, ${body}, ${time}`;
}

/** Keeps the connection's transaction from committing, if it has one. It works on any database, and never throws. */
export async function doomWithoutAnchor(db: Session): Promise<void> {
  try {
    await db.run(sql`SAVEPOINT tallymq_failed`);
    await db.run(sql`RELEASE SAVEPOINT tallymq_failed`);
    // To PostgreSQL this is a syntax error, which aborts the transaction.
    await db.run(sql`KILL CONNECTION_ID() /* a publish of TallyMQ has failed */`);
  } catch {
    // Outside a transaction, the savepoint fails. Inside one, KILL does.
  }
}

export function setAnchors(ids: Fragment): Fragment {
  return sql`set_config('tallymq.anchors', ${ids}, true)`;
}

/** Returns those of PostgreSQL's transaction ids whose transactions are still open. */
export async function selectOpen(db: Session, transactionKeys: readonly string[]): Promise<Set<string>> {
  // pg_xact_status would fail for an id that the server has not reached, as after a failover.
  const query = sql`
    SELECT id FROM unnest(string_to_array(${transactionKeys.join()}::text, ',')) AS id
    WHERE NOT pg_visible_in_snapshot(id::xid8, pg_current_snapshot())`;
  return new Set(await db.column(query, "id"));
}

import type { Outgoing } from "../common/encoding.js";
import { TallyError } from "../errors.js";
import { isMarkMissing } from "./failures.js";
import { identityKey } from "./identity.js";
import { deleteRows, insertFences } from "./markers.js";
import { type Fragment, randomId, type Session, sql } from "./sql.js";

const NO_TRANSACTION =
  "`publish` needs an open transaction, but got a pool, a connection outside a transaction, or a transaction that " +
  "ended before `publish` was awaited. The message is not sent. To send without a transaction, use `send`.";

/** Returns the expression that tells an open transaction from all others: its id, or on MySQL its connection's. */
export function transactionKey(db: Session): Fragment {
  return db.isPostgres ? sql`pg_current_xact_id()::text` : sql`CAST(CONNECTION_ID() AS CHAR)`;
}

/**
 * Ties the row of a publish to the transaction in which the publish began.
 *
 * The application may roll back while a publish waits for the broker, as when another branch of `Promise.all` fails.
 * A plain INSERT would then commit by itself, or in the connection's next transaction. So the INSERT has a condition
 * that holds only in the first transaction. On PostgreSQL, that is the transaction's id. MySQL shows no such id, so
 * there the condition is a temporary fence row with a random id.
 */
export class Anchor {
  private constructor(
    readonly db: Session,
    readonly transactionKey: string,
    readonly identityKey: string,
    private readonly rowId: string,
  ) {}

  /** Fails outside a transaction on MySQL. On PostgreSQL, the INSERT fails instead. */
  static async set(db: Session): Promise<Anchor> {
    const rowId = randomId();
    if (!db.isPostgres) {
      await db.run(sql`SAVEPOINT tallymq_publish`);
      await insertFences(db, [rowId]);
      try {
        // This succeeds only if one transaction has run all three statements.
        await db.run(sql`RELEASE SAVEPOINT tallymq_publish`);
      } catch (error) {
        if (!isMarkMissing(error)) throw error;
        await deleteRows(db, [rowId]);
        throw new TallyError(NO_TRANSACTION);
      }
    }
    const [transaction = "", identity = ""] = await db.row(
      sql`SELECT ${transactionKey(db)} AS a, ${identityKey(db)} AS b`,
    );
    return new Anchor(db, transaction, identity, rowId);
  }

  /** Fails if a check has fenced the id. */
  insertMarker(id: string): Promise<void> {
    return this.#insert(sql`tallymq_txn (txn_id, state, created_ms)`, sql`${this.db.id(id)}, 1, ${this.db.clock}`);
  }

  /** Inserts a row that `tallymq relay` sends. */
  insertForRelay(message: Outgoing, derivedFrom: string): Promise<void> {
    const { db } = this;
    const headers = JSON.stringify({ ...message.headers, ...(derivedFrom && { "tallymq-derived": derivedFrom }) });
    const base64 = message.body.toString("base64");
    const body = db.isPostgres ? sql`decode(${base64}::text, 'base64')` : sql`FROM_BASE64(${base64})`;
    // The server converts the time, because drivers assume that the session has the process's time zone.
    const seconds = sql`NULLIF(${db.number(message.deliveryTimeMs)}, 0) / 1000.0`;
    const time = db.isPostgres ? sql`to_timestamp(${seconds})` : sql`FROM_UNIXTIME(${seconds})`;
    return this.#insert(
      sql`tallymq_messages (topic, message_key, tag, headers, body_bytes, deliver_at)`,
      sql`${message.topic}, ${message.key}, ${message.tag}, ${headers}, ${body}, ${time}`,
    );
  }

  /** Keeps the transaction from committing, if it is still open. It never throws. */
  async doom(): Promise<void> {
    const { db } = this;
    try {
      if (db.isPostgres) {
        // No such setting exists, and any error aborts PostgreSQL's transaction.
        await db.run(sql`SELECT current_setting('a publish of TallyMQ has failed') ${this.#condition()}`);
      } else if (await db.exists(sql`SELECT 1 ${this.#condition()}`)) {
        // MySQL has no aborted state, and after a ROLLBACK the application's next statements would commit.
        await db.run(sql`KILL CONNECTION_ID()`);
      }
    } catch {
      // Both statements fail when they take effect.
    }
  }

  async #insert(into: Fragment, values: Fragment): Promise<void> {
    const insert = sql`INSERT INTO ${into} SELECT ${values} ${this.#condition()}`;
    if (this.db.isPostgres) {
      if (!(await this.db.exists(sql`${insert} RETURNING 1`))) throw new TallyError(NO_TRANSACTION);
    } else {
      // If the anchor is gone, so is the application's work, and the message shares its fate.
      await this.db.run(insert);
      await deleteRows(this.db, [this.rowId]);
    }
  }

  #condition(): Fragment {
    // A locking read takes no snapshot, so the application's first read still sees what it would have seen.
    return this.db.isPostgres
      ? sql`WHERE ${transactionKey(this.db)} = ${this.transactionKey}`
      : sql`FROM tallymq_txn AS anchor WHERE anchor.txn_id = ${this.rowId} FOR UPDATE`;
  }
}

/** Returns those of PostgreSQL's transaction ids whose transactions are still open. */
export async function selectOpen(db: Session, transactionKeys: readonly string[]): Promise<Set<string>> {
  // pg_xact_status would fail for an id that the server has not reached, as after a failover.
  const open = await db.column(sql`
    SELECT id FROM unnest(string_to_array(${transactionKeys.join()}::text, ',')) AS id
    WHERE NOT pg_visible_in_snapshot(id::xid8, pg_current_snapshot())`);
  return new Set(open);
}

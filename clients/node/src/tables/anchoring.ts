import { within } from "../common/time.js";
import { ANCHORS, Anchor, doomWithoutAnchor, setAnchors, transactionKey } from "./anchor.js";
import { isMarkMissing, NoTransaction } from "./failures.js";
import { identityKey } from "./identity.js";
import { deleteRows, insertFences } from "./markers.js";
import { Fragment, randomId, type Session, sql } from "./sql.js";

/** Further publishes share the last name, because each name takes a row of MySQL's statement digests. */
const SAVEPOINT_INDEX_MAX = 15;
/** After its rollback, a publish through a proxy may wait for the very connection on which another waits for it. */
const TURN_MS_MAX = 1_000;

/** On MySQL, the open instances by the number in their savepoints' names. No publish must find another's savepoint. */
const numbered = new Map<number, Anchoring>();
/** On MySQL, the end of each connection's queue. Releasing a savepoint ends all later ones, so anchors take turns. */
const lastTurns = new Map<string, Promise<unknown>>();

/** Where a publish has begun, as the database has reported it. */
export interface Position {
  /** Names the transaction, or on MySQL its connection. */
  readonly key: string;
  /** The same as its anchor's. */
  readonly transactionKey: string;
  /** Fails outside a transaction on MySQL. On PostgreSQL, the anchor's INSERT fails instead. */
  anchor(): Promise<Anchor>;
}

/**
 * Sets the anchors of publishes that begin in one tick. They may belong to several transactions, each of which needs
 * one anchor. After any failure but `NoTransaction`, the transaction cannot commit.
 */
export class Anchoring {
  readonly #prefix = randomId();
  readonly #number: number = 0;
  /** The keys of the connections on which another anchor may have ended this instance's savepoints. */
  readonly #releasedOn = new Set<string>();
  #count = 0;

  constructor(private readonly db: Session) {
    if (db.isPostgres) return;
    while (numbered.has(this.#number)) this.#number++;
    numbered.set(this.#number, this);
  }

  /** Marks the caller's position at once, because the application may roll back and go on while the publish waits. */
  locate(): Promise<Position> {
    const keys = sql`${transactionKey(this.db)} AS a, ${identityKey(this.db)} AS b`;
    return this.db.isPostgres ? this.#locateOnPostgres(keys) : this.#doomOnFailure(this.#locateOnMysql(keys));
  }

  close(): void {
    if (!this.db.isPostgres) numbered.delete(this.#number);
  }

  async #locateOnPostgres(keys: Fragment): Promise<Position> {
    // Only a transaction's first publish adds its id. The suffix keeps a later one from restoring an undone anchor.
    const offered = `${this.#prefix}${this.#count++}.`;
    const added = sql`CASE WHEN strpos(${ANCHORS}, ${this.#prefix}::text) > 0 THEN '' ELSE ${offered}::text END`;
    const anchors = setAnchors(sql`concat(${ANCHORS}, ${added})`);
    const row = await this.db.locate(sql`${keys}, ${anchors} AS c`, ["a", "b", "c"]);
    if (!row) throw new NoTransaction();
    const [transaction = "", identity = "", ids = ""] = row;
    const start = ids.indexOf(this.#prefix);
    const id = ids.slice(start, ids.indexOf(".", start) + 1);
    const anchor = async () => new Anchor(this.db, transaction, identity, id);
    return { key: `${identity} ${transaction}`, transactionKey: transaction, anchor };
  }

  async #locateOnMysql(keys: Fragment): Promise<Position> {
    const index = Math.min(this.#count++, SAVEPOINT_INDEX_MAX);
    const savepoint = new Fragment([`SAVEPOINT tallymq_publish_${this.#number}_${index}`]);
    const [, row] = await Promise.all([this.db.run(savepoint), this.db.row(sql`SELECT ${keys}`, ["a", "b"])]);
    const [connection = "", identity = ""] = row;
    const key = `${identity} ${connection}`;
    const anchor = async () => {
      const id = await inTurn(key, () => this.#doomOnFailure(this.#insertRow(key, savepoint)));
      return new Anchor(this.db, connection, identity, id);
    };
    return { key, transactionKey: connection, anchor };
  }

  async #insertRow(key: string, savepoint: Fragment): Promise<string> {
    const { db } = this;
    const id = randomId();
    if (this.#releasedOn.delete(key)) await db.run(savepoint);
    await insertFences(db, [id]);
    try {
      // This succeeds only if one transaction has run all three statements, with no rollback between them.
      await db.run(sql`RELEASE ${savepoint}`);
    } catch (error) {
      if (!isMarkMissing(error)) throw error;
      // An anchor that has outlasted its turn may have ended the savepoint.
      const wasReleased = this.#releasedOn.has(key);
      // Otherwise a rollback has, and the publishes that wait must not set theirs again in the next transaction.
      if (!wasReleased) for (const each of numbered.values()) each.#releasedOn.delete(key);
      await deleteRows(db, [id]);
      if (wasReleased) return this.#insertRow(key, savepoint);
      throw new NoTransaction();
    }
    for (const each of numbered.values()) each.#releasedOn.add(key);
    return id;
  }

  /** MySQL undoes only the statement that has failed. */
  async #doomOnFailure<T>(work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      if (!(error instanceof NoTransaction)) await doomWithoutAnchor(this.db);
      throw error;
    }
  }
}

async function inTurn<T>(key: string, work: () => Promise<T>): Promise<T> {
  const begun = lastTurns.get(key) ?? Promise.resolve();
  const result = begun.then(work);
  const ended = begun.then(() => within(TURN_MS_MAX, Promise.allSettled([result])));
  lastTurns.set(key, ended);
  try {
    return await result;
  } finally {
    if (lastTurns.get(key) === ended) lastTurns.delete(key);
  }
}

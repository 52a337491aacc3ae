import type { Received } from "../broker/protocol.js";
import { awaitReplicaAtCommit } from "./markers.js";
import { requireVisibleRows } from "./schema.js";
import { Fragment, insertUnlessPresent, type Session, sql } from "./sql.js";

/** For each queue that was pruned, the time before which inbox rows may be gone. */
export type Horizons = Map<number, number>;

/** A key that the transaction has locked. */
export interface LockedKey {
  readonly highestToken: bigint;
  /** The qualified name of tallymq_turn, which stays valid if a handler switches to another schema. */
  readonly table: Fragment;
}

/** The rows of one group and topic in tallymq_inbox, tallymq_turn and tallymq_pruned. */
export class InboxTables {
  constructor(
    private readonly group: string,
    private readonly topic: string,
  ) {}

  /** Inserts a message's rows, and returns whether all are new. A concurrent delivery waits here. */
  async claim(db: Session, message: Received): Promise<boolean> {
    // The row of a derived id has a negative hash of the key and body in place of the offset.
    const offsets = new Map([[message.inboxId, message.offset]]);
    if (message.outboxId) offsets.set(message.outboxId, message.derivedHash || message.offset);
    // Sorted, so that concurrent claims cannot deadlock.
    const ids = [...offsets.keys()].sort();
    const time = db.number(Math.max(Number(message.visibleTimeMs), Number(message.replayEpoch)));
    let isNew = true;
    for (const id of ids) {
      const place = sql`${db.number(message.queue)}, ${db.number(offsets.get(id) ?? 0)}`;
      const insert = sql`
        INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
        VALUES (${this.group}, ${db.id(id)}, ${this.topic}, ${place}, GREATEST(${time}, ${db.clock}))`;
      if (await insertUnlessPresent(db, insert)) continue;
      isNew = false;
      // The row of an earlier copy must not be pruned before this copy's time.
      await db.run(
        sql`UPDATE tallymq_inbox SET created_ms = ${time} WHERE ${this.#row(db, id)} AND created_ms < ${time}`,
      );
    }
    if (!isNew) await awaitReplicaAtCommit(db);
    return isNew;
  }

  /** Returns whether the copy that was applied had another key or body than this duplicate. */
  async differs(db: Session, { outboxId, derivedHash }: Received): Promise<boolean> {
    if (!derivedHash) return false;
    return db.exists(sql`
      SELECT 1 FROM tallymq_inbox
      WHERE ${this.#row(db, outboxId)} AND queue_offset < 0 AND queue_offset <> ${db.number(derivedHash)}`);
  }

  /** Locks the message's key, and records its fencing token. */
  async lockKey(db: Session, { keyHash, queue, fencingToken }: Received): Promise<LockedKey> {
    const token = db.number(fencingToken);
    const insert = sql`
      INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms)
      VALUES (${this.group}, ${this.topic}, ${keyHash}, ${db.number(queue)}, ${token}, ${db.clock})`;
    // MySQL assigns from left to right, so `changed_ms` must come first to see the old token.
    const raise = sql`
      changed_ms = CASE WHEN ${token} > tallymq_turn.token THEN ${db.clock} ELSE tallymq_turn.changed_ms END,
      token = GREATEST(tallymq_turn.token, ${token})`;
    if (!db.isPostgres) await db.run(sql`${insert} ON DUPLICATE KEY UPDATE ${raise}`);
    const ownSchema = db.isPostgres
      ? sql`(SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('tallymq_turn'))`
      : sql`DATABASE()`;
    const columns = sql`${db.text(sql`token`)} AS a, ${ownSchema} AS b`;
    const [highest = "", schema = ""] = await db.row(
      db.isPostgres
        ? sql`${insert} ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET ${raise} RETURNING ${columns}`
        : sql`SELECT ${columns} FROM tallymq_turn WHERE ${this.#own()} AND turn = ${keyHash} FOR UPDATE`,
    );
    // PostgreSQL has quoted the name already.
    const quoted = db.isPostgres ? schema : `\`${schema.replaceAll("`", "``")}\``;
    return { highestToken: BigInt(highest), table: new Fragment([`${quoted}.tallymq_turn`]) };
  }

  /** Returns the highest token of the queue's keys whose rows have been deleted. */
  async watermark(db: Session, { table }: LockedKey, queue: number): Promise<bigint> {
    const [token = "0"] = await db.row(
      sql`SELECT ${db.text(sql`token`)} FROM ${table} WHERE ${this.#own()} AND turn = ${`queue ${queue}`}`,
    );
    return BigInt(token);
  }

  /** @param isLocking - on MySQL, makes it a locking read, which takes no snapshot */
  async horizons(db: Session, isLocking: boolean): Promise<Horizons> {
    await requireVisibleRows(db, "tallymq_pruned");
    const lock = isLocking && !db.isPostgres ? sql`LOCK IN SHARE MODE` : sql``;
    const columns = sql`${db.text(sql`queue`)} AS a, ${db.text(sql`before_ms`)} AS b`;
    const rows = await db.rows(sql`SELECT ${columns} FROM tallymq_pruned WHERE ${this.#own()} ${lock}`);
    return new Map(rows.map(([queue, beforeMs]) => [Number(queue), Number(beforeMs)]));
  }

  #own(): Fragment {
    return sql`consumer_group = ${this.group} AND topic = ${this.topic}`;
  }

  #row(db: Session, id: string): Fragment {
    return sql`consumer_group = ${this.group} AND message_id = ${db.id(id)}`;
  }
}

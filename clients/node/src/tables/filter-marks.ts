import { hash } from "node:crypto";
import { insertUnlessPresent, type Session, sql } from "./sql.js";

const HASH_DIGITS = 8;

/**
 * The inbox rows of a group's filter marks on a topic. They belong to no group, so no pruner and no check for a rename
 * reads them. A row's id has a hash of the group and the topic, and then the mark.
 */
export class FilterMarkRows {
  readonly #prefix: string;

  constructor(group: string, topic: string) {
    this.#prefix = hash("sha256", `${group} ${topic}:filter`).slice(0, HASH_DIGITS);
  }

  /** Inserts the row of a mark, unless it exists. */
  async store(db: Session, mark: string): Promise<void> {
    const ifNew = db.isPostgres ? sql`ON CONFLICT (consumer_group, message_id) DO NOTHING` : sql``;
    const insert = sql`
      INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
      VALUES ('', ${db.id(this.#prefix + mark)}, '', 0, -1, ${db.clock}) ${ifNew}`;
    await insertUnlessPresent(db, insert);
  }

  /** Returns the highest mark, or an empty string. */
  async read(db: Session): Promise<string> {
    const first = db.id(this.#prefix.padEnd(32, "0"));
    const last = db.id(this.#prefix.padEnd(32, "f"));
    const query = sql`
      SELECT ${db.text(sql`message_id`)} AS a FROM tallymq_inbox
      WHERE consumer_group = '' AND message_id BETWEEN ${first} AND ${last} ORDER BY message_id DESC LIMIT 1`;
    const rows = await db.rows(query, ["a"]);
    return rows[0]?.[0]?.slice(HASH_DIGITS) ?? "";
  }
}

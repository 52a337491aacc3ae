import type { Received } from "../broker/protocol.js";
import { describe, type Problems } from "../common/problems.js";
import { now } from "../common/time.js";
import { Reject } from "../errors.js";
import type { Database, Transactions } from "../tables/database.js";
import { isSettingMissing } from "../tables/failures.js";
import { type Horizons, InboxTables, type Limits, outboxOffsetOf, type Recorded } from "../tables/inbox.js";
import { mark } from "../tables/mark.js";
import { OWN_WAIT } from "../tables/row-wait.js";
import { requireKey, requireTables } from "../tables/schema.js";
import { type Session, sql } from "../tables/sql.js";
import { insertDeadLetterRows, refuseIfReturned, unrecorded } from "./dead-letter-rows.js";
import { SKIPPED_BEFORE, SkipHorizons } from "./skip-horizons.js";

/** The broker recognizes the first two words. */
const PRUNED = "inbox pruned: it may have been applied before. Only a redrive by its id or this reason applies it";
/** How long a reading is shared between messages. */
const SHARED_MS = 1_000;
/** A pruner waits 3 s between moving a horizon and deleting rows, so a younger reading covers every deleted row. */
const VALID_MS = 2_500;

/** A later delivery of the message's key has been handled while this consumer was paused. */
export class StaleDelivery extends Error {
  constructor() {
    super("This is a stale delivery: a later one of its key has been handled.");
  }
}

/** The horizons, and when the query for them began. */
interface Reading {
  readonly beganAt: number;
  readonly horizons: Horizons;
}

/** What is known of a message before its transaction. */
export interface ReadAhead extends Reading {
  readonly isSkipped: boolean;
}

/**
 * Decides in a handler's transaction whether a message may be applied.
 *
 * On MySQL, a plain SELECT before the handler would take the snapshot too early: a handler that locks a row and then
 * reads must see the latest commits. So the horizons are read before the transaction, and the watermark at its end.
 * On PostgreSQL the watermark is read before the handler, which may take a role that has no grant on the tables.
 */
export class Inbox {
  readonly #tables: InboxTables;
  readonly #skipHorizons: SkipHorizons;
  #shared: { expiresAt: number; reading: Promise<Reading> } | undefined;

  constructor(
    private readonly group: string,
    topic: string,
    private readonly database: Transactions & Pick<Database<unknown>, "joinsStatements">,
    private readonly problems: Problems,
  ) {
    this.#tables = new InboxTables(group, topic);
    this.#skipHorizons = new SkipHorizons(this.#tables, database);
  }

  async requireTables(): Promise<void> {
    await this.database.transaction(async (db) => {
      await requireTables(db, sql`tallymq_inbox, tallymq_turn`);
      await requireKey(db, "tallymq_inbox");
      await requireKey(db, "tallymq_turn");
    });
    await this.#readHorizons();
  }

  /** Call this before the handler's transaction begins. */
  async readAhead(message: Received): Promise<ReadAhead> {
    const isSkipped = await this.#skipHorizons.isSkipped(message);
    return { ...(await this.#readHorizons()), isSkipped };
  }

  #readHorizons(): Promise<Reading> {
    const beganAt = now();
    if (!this.#shared || this.#shared.expiresAt <= beganAt) {
      const reading = this.database.transaction(async (db) => ({
        beganAt: now(),
        horizons: await this.#tables.horizons(db, false),
      }));
      this.#shared = { expiresAt: beganAt + SHARED_MS, reading };
    }
    return this.#shared.reading;
  }

  /**
   * Inserts the inbox rows and locks the key. Returns undefined for a duplicate.
   *
   * @throws Blocked, StaleDelivery, or Reject if the message's row may have been pruned, or the group has passed over it
   */
  async record(db: Session, message: Received, earlier: ReadAhead, limits: Limits): Promise<Recorded | undefined> {
    const recorded = await this.#tables.record(db, message, limits);
    if (!recorded) {
      if (await this.#tables.differs(db, message)) this.#warnOfDifference(message);
      return undefined;
    }
    if (recorded.lockedKey && recorded.lockedKey.highestToken > BigInt(message.fencingToken)) throw new StaleDelivery();
    // After a long wait for a connection or a lock, only a new reading will do.
    const horizons = now() - earlier.beganAt < VALID_MS ? earlier.horizons : await this.#tables.horizons(db, true);
    // A message that a repair or a resend has sent again may have been applied as its first copy.
    const visibleMs = Number(message.firstCopyTimeMs) || Number(message.visibleTimeMs);
    if (Math.max(visibleMs, Number(message.replayEpoch)) < (horizons.get(message.queue) ?? 0)) throw new Reject(PRUNED);
    const insert = (id: string, offset: string) => this.#tables.insertIfMissing(db, message, id, offset, limits.wait);
    // A restore may have lost the row without the replay epoch, by which a later copy is recognized.
    if (message.originalOutboxId) await insert(message.originalOutboxId, outboxOffsetOf(message));
    await refuseIfReturned(message, insert);
    if (earlier.isSkipped) throw new Reject(SKIPPED_BEFORE);
    return recorded;
  }

  /**
   * Call this after the insert, and on MySQL after the handler. Pruning cannot delete the row of a locked key, so the
   * watermark does not gain that key's token meanwhile.
   *
   * @throws StaleDelivery if pruning has merged a higher token of the key into its queue's watermark
   */
  async confirm(db: Session, message: Received, { lockedKey }: Recorded): Promise<void> {
    if (!lockedKey) return;
    if (await db.exists(sql`SELECT 1 ${this.#tables.prunedTokensAbove(db, message, lockedKey)}`))
      throw new StaleDelivery();
  }

  /** Runs `mark`, and on PostgreSQL also `confirm`. It takes one round trip where the adapter allows. */
  async markBeforeHandler(db: Session, message: Received, recorded: Recorded): Promise<void> {
    if (!recorded.lockedKey || !this.database.joinsStatements) {
      if (db.isPostgres) await this.confirm(db, message, recorded);
      return mark(db);
    }
    const higherTokens = this.#tables.prunedTokensAbove(db, message, recorded.lockedKey);
    try {
      // Some ORMs drop the rows of joined statements, so a row raises an error instead: no such setting exists.
      await mark(db, sql`SELECT current_setting('a stale delivery of TallyMQ') ${higherTokens}`);
    } catch (error) {
      throw isSettingMissing(error) ? new StaleDelivery() : error;
    }
  }

  /** Stores a failed attempt's token, so that a paused consumer cannot apply what has become a dead letter. */
  async fence(message: Received): Promise<void> {
    if (message.keyHash) await this.database.write((db) => this.#tables.lockKey(db, message));
  }

  /** Stores the dead-letter rows of a message, before it may become a dead letter. */
  async noteDeadLetter(message: Received): Promise<void> {
    if (!message.keyHash) return;
    try {
      await this.database.write((db) =>
        insertDeadLetterRows(message, (id, offset) => this.#tables.insertIfMissing(db, message, id, offset, OWN_WAIT)),
      );
      unrecorded.delete(message);
    } catch (error) {
      unrecorded.add(message);
      this.problems.log("warn", `The inbox could not record the dead letter ${message.id}: ${describe(error)}`);
    }
  }

  #warnOfDifference({ id, topic }: Received): void {
    this.problems.log(
      "warn",
      `Group ${this.group} skips message ${id} of ${topic}, although its key or body differs from the copy that was ` +
        "applied. If the handler that published it ran only once, it has repeated a number in derived_from.",
    );
  }
}

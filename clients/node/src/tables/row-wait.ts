// A lost machine leaves its transaction open, and with it the locks on the client's rows. So each wait for one of those
// rows has a limit. The handler's own statements keep the session's.
import { Blocked, isWaitOver } from "./failures.js";
import { Fragment, type Session, sql } from "./sql.js";

export const LONG_WAIT_MS = 2_000;
/** For a consumer that knows of a block, so that each further blocked message costs little. */
export const SHORT_WAIT_MS = 10;
/** For a PostgreSQL account that may not call `set_config`. */
export const UNLIMITED_MS = Infinity;

/** PostgreSQL's own value, which the first `bound` of a transaction saves. */
const SAVED = sql`current_setting('tallymq.lock_timeout', true)`;

/** The limit of one transaction's waits for the client's rows. A stricter setting of the server stays. */
export class RowWait {
  /**
   * @param isMariaDb - whether a statement can carry its own limit
   * @param isWary - whether a block is likely. Only then does MySQL get the limit, because it takes two round trips.
   */
  constructor(
    private readonly limitMs: number,
    private readonly isMariaDb: boolean,
    private readonly isWary: boolean,
  ) {}

  /** The same limit, for a statement that is likely to meet a block. */
  get wary(): RowWait {
    return new RowWait(this.limitMs, this.isMariaDb, true);
  }

  /** For PostgreSQL: an expression that sets the limit. The server reads it when a wait begins, so it acts at once. */
  get bound(): Fragment {
    if (this.limitMs === UNLIMITED_MS) return sql`''::text`;
    const limit = new Fragment([`'${this.limitMs}ms'`]);
    const save = sql`set_config('tallymq.lock_timeout', current_setting('lock_timeout'), true)`;
    const isStricter = sql`CAST(COALESCE(NULLIF(${SAVED}, ''), ${save}) AS interval) BETWEEN '1ms' AND ${limit}`;
    // A subquery runs once, even if PostgreSQL evaluates a condition again after a wait.
    return sql`(SELECT set_config('lock_timeout', CASE WHEN ${isStricter} THEN ${SAVED} ELSE ${limit} END, true))`;
  }

  /** For PostgreSQL: an expression that undoes `bound`. It must run after the statement's last wait. */
  get restore(): Fragment {
    if (this.limitMs === UNLIMITED_MS) return sql`''::text`;
    return sql`set_config('lock_timeout', ${SAVED}, true)`;
  }

  /**
   * Runs statements that may wait for the client's rows. On PostgreSQL, they must contain `bound` and `restore`.
   *
   * @throws Blocked if a wait has reached its limit
   */
  async run<T>(db: Session, work: (db: Session) => Promise<T>): Promise<T> {
    try {
      return await (db.isPostgres ? work(db) : this.#runOnMysql(db, work));
    } catch (error) {
      throw isWaitOver(error) ? new Blocked() : error;
    }
  }

  /**
   * MySQL waits for a second at least. So there, a short wait first runs these queries, which end in NOWAIT.
   *
   * Call this before the transaction's first use of a table. A query for a missing row locks the gap, where other
   * workers insert, and only then does the rollback to a savepoint free InnoDB's locks.
   *
   * @throws Blocked if another session holds one of their rows
   */
  async probe(db: Session, queries: () => Fragment[]): Promise<void> {
    if (db.isPostgres || this.isMariaDb || this.limitMs !== SHORT_WAIT_MS) return;
    await db.run(sql`SAVEPOINT tallymq_probe`);
    try {
      for (const query of queries()) await db.exists(query);
    } catch (error) {
      throw isWaitOver(error) ? new Blocked() : error;
    }
    await db.run(sql`ROLLBACK TO SAVEPOINT tallymq_probe`);
  }

  async #runOnMysql<T>(db: Session, work: (db: Session) => Promise<T>): Promise<T> {
    // Both count whole seconds, and only MariaDB takes 0.
    const limitS = Math.max(Math.floor(this.limitMs / 1_000), this.isMariaDb ? 0 : 1);
    const limit = new Fragment([`LEAST(@@innodb_lock_wait_timeout, ${limitS})`]);
    if (this.isMariaDb) return work(db.withPrefix(sql`/*M! SET STATEMENT innodb_lock_wait_timeout = ${limit} FOR */ `));
    if (!this.isWary) return work(db);
    await db.run(
      sql`SET @tallymq_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = CAST(${limit} AS UNSIGNED)`,
    );
    try {
      return await work(db);
    } finally {
      // A rollback does not undo SET.
      await db.run(sql`SET innodb_lock_wait_timeout = @tallymq_wait`);
    }
  }
}

/** For the client's own transactions, which have a limit already. */
export const OWN_WAIT = new RowWait(UNLIMITED_MS, false, false);

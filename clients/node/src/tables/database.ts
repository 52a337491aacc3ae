import type { Adapter, Isolation } from "../adapters/adapter.js";
import { outsideCall } from "../common/handler-call.js";
import type { Problems } from "../common/problems.js";
import { check } from "../common/settings.js";
import { within } from "../common/time.js";
import { Failover, isOn } from "./failover.js";
import { explain, ReadOnlyServer } from "./failures.js";
import { Fragment, Session, sql } from "./sql.js";
import { StatementQueue } from "./statement-queue.js";

/** After this time the caller goes on, so that a connection that has died in silence stops no loop for ever. */
const SILENCE_MS_MAX = 60_000;

/** What the client's own transactions need of a database, whatever the ORM. */
export type Transactions = Pick<Database<unknown>, "isPostgres" | "transaction" | "write">;

/** The application's pool. No code that holds one of its connections waits for a transaction of this class. */
export class Database<Tx> {
  readonly failover: Failover;

  private constructor(
    readonly adapter: Adapter<Tx>,
    readonly isPostgres: boolean,
    /** Whether this is PostgreSQL, and the adapter has run two statements in one text. */
    readonly joinsStatements = false,
    /** Whether the server runs what is inside a comment that begins with `M!`. */
    readonly isMariaDb = false,
  ) {
    this.failover = new Failover(adapter);
  }

  /** Asks the database for its kind. */
  static async open<Tx>(adapter: Adapter<Tx>): Promise<Database<Tx>> {
    const kind = sql`SELECT version() AS a, CONCAT(0 /*M! + 1 */) AS b`;
    const [version = "", isMariaDb] = await new Database(adapter, false).transaction((db) => db.row(kind, ["a", "b"]));
    const isPostgres = version.startsWith("PostgreSQL");
    check(isPostgres || /^\d/.test(version), `TallyMQ needs PostgreSQL, MySQL or MariaDB, not ${version}.`);
    const database = new Database(adapter, isPostgres, false, isMariaDb === "1");
    if (isPostgres) return new Database(adapter, true, await database.#canJoinStatements());
    // A driver that prepares every statement fails here, and not at the first publish.
    await database.transaction((db) => db.run(sql`SAVEPOINT tallymq_open`));
    return database;
  }

  /** A setting, a dialect or a proxy may forbid what the driver allows. */
  async #canJoinStatements(): Promise<boolean> {
    if (!this.adapter.mayJoinStatements) return false;
    const [trial] = await Promise.allSettled([this.transaction((db) => db.run(sql`SELECT 1; SELECT 2`))]);
    return trial.status === "fulfilled";
  }

  session(tx: Tx): Session {
    const findQueue = () => {
      // MySQL's drivers have a queue of their own.
      const connection = this.isPostgres && this.adapter.connectionOf?.(tx);
      return connection ? StatementQueue.of(connection) : undefined;
    };
    return new Session((statement) => this.adapter.query(tx, statement), this.isPostgres, findQueue);
  }

  /** Runs the work in a handler's transaction, which has the application's default isolation. */
  transactionForHandler(work: (tx: Tx) => Promise<void>, problems: Problems): Promise<unknown> {
    return outsideCall(() => this.adapter.transaction(work, undefined, (text) => problems.log("warn", text)));
  }

  /** Commits the work in a new transaction, and returns its result. Throws a TallyError. */
  async transaction<T>(work: (db: Session) => Promise<T>, isolation: Isolation = "read committed"): Promise<T> {
    let result: T | undefined;
    // An ORM may replace the error of the work with that of its ROLLBACK.
    let failure: unknown;
    const run = async (tx: Tx) => {
      const db = this.session(tx);
      try {
        result = await work(db);
      } catch (error) {
        failure = error;
        await this.failover.noteFailure(db, error);
        throw error;
      }
    };
    try {
      const committed = outsideCall(() => this.adapter.transaction(run, isolation)).then(() => true);
      check((await within(SILENCE_MS_MAX, committed)) === true, "The database or its pool has not answered in time.");
      return result as T;
    } catch (error) {
      throw explain(failure ?? error);
    }
  }

  /** Like `transaction`, but it waits at most a second for a lock, and fails on a replica. */
  async write<T>(work: (db: Session) => Promise<T>): Promise<T> {
    this.failover.admitWrite();
    const result = await this.transaction(async (db) => {
      if (db.isPostgres) {
        await db.run(sql`SET LOCAL lock_timeout = '1s'`);
        return work(db);
      }
      const [readOnly = "", timeout] = await db.row(
        sql`SELECT CAST(@@read_only AS CHAR) AS a, CAST(@@innodb_lock_wait_timeout AS CHAR) AS b`,
        ["a", "b"],
      );
      // An administrator could write a fence row to a replica.
      if (isOn(readOnly)) throw new ReadOnlyServer();
      const restore = new Fragment([`SET SESSION innodb_lock_wait_timeout = ${Number(timeout)}`]);
      await db.run(sql`SET SESSION innodb_lock_wait_timeout = 1`);
      try {
        return await work(db);
      } finally {
        await db.run(restore);
      }
    });
    this.failover.noteWrite();
    return result;
  }
}

// Database transactions, with pg or with an ORM.
import pg from "pg";
import { ConnectionLost, OutcomeUnknown, report } from "./errors.js";
import { lend, type Scope, scopes } from "./pool.js";

/** Runs a statement in a transaction, and returns its rows. */
export type Sql = <Row>(text: string, ...values: unknown[]) => Promise<Row[]>;
/** Runs work in a transaction at READ COMMITTED, and commits unless it throws. The application gets the `db`. */
export type Database<Db> = <T>(work: (db: Db, sql: Sql) => Promise<T>) => Promise<T>;

// COMMIT evaluates this cursor, and so fails until it is closed. CLOSE fails in an aborted or a new transaction.
const FORBID_COMMIT = `DECLARE tallymq_open CURSOR WITH HOLD FOR SELECT current_setting('only TallyMQ may commit')`;
const ALLOW_COMMIT = `CLOSE tallymq_open`;
const CERTAIN_FAILURE = /^(23|40(?!003))/; // Only these SQLSTATEs prove that COMMIT had no effect.

export function postgres(pool: pg.Pool): Database<pg.PoolClient> {
  return async (work) => {
    const client = await pool.connect();
    const sql: Sql = async (text, ...values) => (await client.query(text, values)).rows;
    let hasEnded = false;
    const db = lend(client, () => hasEnded);
    try {
      await client.query("BEGIN ISOLATION LEVEL READ COMMITTED");
      const result = await work(db, sql).finally(() => {
        hasEnded = true;
      });
      await client.query("COMMIT");
      client.release();
      return result;
    } catch (error) {
      client.release(true); // Closing the connection rolls back, and cannot hang.
      throw error;
    }
  };
}

/** Runs a transaction, and tells ConnectionLost and OutcomeUnknown from other errors. */
export async function transact<Db, T>(database: Database<Db>, work: (db: Db, sql: Sql) => Promise<T>): Promise<T> {
  let isCommitting = false;
  return database(async (db, sql) => {
    try {
      const result = await work(db, sql);
      isCommitting = true;
      return result;
    } catch (cause) {
      // This tests the connection. The chained transaction keeps any late statement from committing by itself.
      await sql("ROLLBACK AND CHAIN").catch(() => {
        throw new ConnectionLost("the transaction was lost", { cause });
      });
      throw cause;
    }
  }).catch((cause) => {
    const isCertain = !isCommitting || (cause instanceof pg.DatabaseError && CERTAIN_FAILURE.test(cause.code ?? ""));
    throw isCertain ? cause : new OutcomeUnknown("the transaction may have committed", { cause });
  });
}

/** Runs the application's code, and throws unless it has stayed in the transaction and left it intact. */
export function confine<T>(scope: Scope, sql: Sql, abandoning: AbortSignal, code: () => Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    abandoning.throwIfAborted();
    const abandon = () => {
      scope.connection?.end().catch(report); // The code cannot be stopped, but without a connection it cannot commit.
      reject(abandoning.reason);
    };
    abandoning.addEventListener("abort", abandon);
    runInScope(scope, sql, code)
      .finally(() => abandoning.removeEventListener("abort", abandon))
      .then(resolve, reject);
  });
}

async function runInScope<T>(scope: Scope, sql: Sql, code: () => Promise<T>): Promise<T> {
  const result = await scopes.run(scope, async () => {
    try {
      await sql(FORBID_COMMIT);
      if (!scope.connection) scope.refuse("the database must use the pool from createPool");
      return await code();
    } finally {
      scope.isOpen = false;
    }
  });
  await sql(ALLOW_COMMIT); // It waits behind any statement that was not awaited, whose successor is refused meanwhile.
  if (scope.refusal) throw scope.refusal;
  return result;
}

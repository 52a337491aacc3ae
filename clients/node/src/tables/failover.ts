// After a failover, a pool keeps its connections to the old primary, which has become read-only but still answers.
import type { Adapter } from "../adapters/adapter.js";
import { describe } from "../common/problems.js";
import { now } from "../common/time.js";
import { explain, isForbidden, isReadOnly } from "./failures.js";
import { type Session, sql } from "./sql.js";

/** Each write to a read-only server costs a connection, so beyond the first few, the client tries one in this time. */
const TRY_EVERY_MS = 3_000;
const FREE_TRIES_DEFAULT = 10;
const FREE_TRIES_MAX = 1_000;
/**
 * Finds a row if a new session could write where this one cannot: the server is a standby, or the session has kept a
 * setting of ALTER DATABASE or ALTER ROLE that is gone by now.
 */
const RESTART_HELPS = sql`
  SELECT 1 FROM pg_settings WHERE name = 'default_transaction_read_only' AND (pg_is_in_recovery()
    OR setting = 'on' AND source IN ('global', 'database', 'user', 'database user') AND NOT EXISTS (
      SELECT FROM pg_db_role_setting, unnest(setconfig) AS stored
      WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
        AND stored ~* '^default_transaction_read_only=(on|t|y|1)'))`;

/** Takes connections that have answered "read-only" out of the pool, or records that it cannot, and paces the writes. */
export class Failover {
  /** Set while the pool keeps such a connection, and a restart would help. The next successful write ends that. */
  blockage: string | undefined;
  readonly #discardsBy: Adapter<unknown>["discardsBy"];
  /** After a failover, each connection of the pool may have to fail once. That must not be slowed. */
  readonly #freeTries: number;
  /** The refusals since the last successful write, and the latest of them. */
  #refusals = 0;
  #refusal: unknown;
  #nextTryAt = 0;

  constructor({ discardsBy, poolSize }: Pick<Adapter<unknown>, "discardsBy" | "poolSize">) {
    this.#discardsBy = discardsBy;
    this.#freeTries = Math.min(poolSize || FREE_TRIES_DEFAULT, FREE_TRIES_MAX);
  }

  /** Call this before a transaction that writes. While the server is read-only, it mostly repeats the last refusal. */
  admitWrite(): void {
    if (this.#refusals <= this.#freeTries) return;
    if (now() < this.#nextTryAt) throw explain(this.#refusal);
    this.#nextTryAt = now() + TRY_EVERY_MS;
  }

  /** Takes an error of the client's own statements, inside their transaction, which must then fail. It never throws. */
  async noteFailure(db: Session, error: unknown): Promise<void> {
    if (!isReadOnly(error)) return;
    this.#refusals++;
    this.#refusal = error;
    if ((await this.#discard(db)) || !(await restartHelps(db))) return;
    this.blockage =
      "The pool has a connection to a read-only server, and this adapter cannot discard it. If the database has " +
      `failed over, a restart helps: ${describe(error)}`;
  }

  noteWrite(): void {
    this.blockage = undefined;
    this.#refusals = 0;
    this.#nextTryAt = 0;
  }

  /** ORMs have no call that discards a connection, but each pool replaces one that the server has ended. */
  async #discard(db: Session): Promise<boolean> {
    if (this.#discardsBy === "closing") return true;
    if (db.isPostgres && this.#discardsBy !== "termination") return false;
    try {
      if (db.isPostgres) {
        // The error has aborted the transaction. A chained one keeps a pooler from switching the session.
        await db.run(sql`ROLLBACK AND CHAIN`);
        await db.run(sql`SET LOCAL ROLE NONE`);
        await db.run(sql`SELECT pg_terminate_backend(pg_backend_pid())::text`);
      } else {
        await db.run(sql`KILL CONNECTION_ID()`);
      }
      return true;
    } catch (error) {
      // The last statement also fails when it takes effect.
      return !isForbidden(error);
    }
  }
}

/** A primary that was made read-only, as for a full disk, is an outage: a new process would reach it too. */
async function restartHelps(db: Session): Promise<boolean> {
  if (!db.isPostgres) return false;
  try {
    await db.run(sql`ROLLBACK AND CHAIN`);
    return await db.exists(RESTART_HELPS);
  } catch {
    return false; // The connection is lost, so the pool drops it.
  }
}

/** Asks MySQL whether it accepts no writes. It can become read-only under an open transaction; PostgreSQL cannot. */
export async function isServerReadOnly(db: Session): Promise<boolean> {
  if (db.isPostgres) return false;
  const [setting = ""] = await db.row(sql`SELECT CAST(@@read_only AS CHAR) AS a`, ["a"]);
  return isOn(setting);
}

export function isOn(mysqlSetting: string): boolean {
  return !["0", "OFF"].includes(mysqlSetting);
}

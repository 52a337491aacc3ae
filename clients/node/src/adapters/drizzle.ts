import { refuseSecondTransaction } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { check, refuseUnknown } from "../common/settings.js";
import { isReadOnly } from "../tables/failures.js";
import { type Adapter, type Isolation, poolSizeOf } from "./adapter.js";
import { DrizzleGuard } from "./drizzle-guard.js";
import { borrowFromPg } from "./pg.js";
import { wrapMethod } from "./wrapping.js";

/** A member that only a pool has, in node-postgres, mysql2 and Postgres.js. */
const POOL_MEMBERS = ["totalCount", "getConnection", "begin"];
const MAY_LEAK =
  "Drizzle never returns a connection of pg whose BEGIN has failed, so a restart of the database can cost one. " +
  "Give `drizzleAdapter` the option `onClient: (client) => drizzle(client, config)`, with the config of your `db`.";

type PgPool = Parameters<typeof borrowFromPg>[0] & { query(text: string): Promise<unknown> };

interface Database<Tx> {
  transaction(work: (tx: Tx) => Promise<void>, config?: { isolationLevel: Isolation }): Promise<unknown>;
  /** The driver's pool or connection. The pool of node-postgres tells its size. */
  readonly $client?: unknown;
}

interface Options<Tx> {
  /**
   * For node-postgres: returns Drizzle on one client of the pool, with the same config as `db`. The adapter then takes
   * and returns its connections itself, because Drizzle loses one whose BEGIN fails.
   */
  // biome-ignore lint/suspicious/noExplicitAny: This is pg's PoolClient, whose types may not be installed.
  onClient?: (client: any) => Database<Tx>;
}

/**
 * Adapts Drizzle on node-postgres, Postgres.js or mysql2. A transaction is the argument of `db.transaction`'s callback.
 *
 * @param sql - the `sql` that `drizzle-orm` exports
 * @throws TallyError if `db` is not on a pool
 */
export function drizzleAdapter<Query, Tx extends { execute(query: Query): PromiseLike<unknown> }>(
  db: Database<Tx>,
  sql: (strings: TemplateStringsArray, ...values: string[]) => Query,
  options: Options<Tx> = {},
): Adapter<Tx> {
  refuseUnknown(options, ["onClient"]);
  check(
    POOL_MEMBERS.some((member) => member in Object(db.$client)),
    "`drizzleAdapter` needs Drizzle on a pool. On a single connection, the client's transactions would commit yours.",
  );
  const { onClient } = options;
  const pgPool = "totalCount" in Object(db.$client) ? (db.$client as PgPool) : undefined;
  check(!onClient || pgPool !== undefined, "`onClient` is only for Drizzle on node-postgres.");
  wrapMethod(db, "transaction", async (open, [work, config]) => {
    if (Object(config).accessMode === "read only") return open(work, config);
    refuseSecondTransaction(db);
    return open(tracked(db, work), config);
  });
  return {
    orm: db,
    // The end of a session could end the process under pg, and fails the next user's statement under Postgres.js.
    discardsBy: onClient ? "closing" : undefined,
    mayJoinStatements: true,
    poolSize: poolSizeOf((db.$client as { options?: { max?: number } }).options?.max),
    startWarning: pgPool && !onClient ? MAY_LEAK : undefined,
    connectionOf: (tx) => pgPool && (tx as { _?: { session?: object } })._?.session,
    async query(tx, { strings, values }) {
      // Drizzle returns the driver's own result.
      const result = await tx.execute(sql(strings, ...values));
      if (!Array.isArray(result)) return (result as { rows: unknown }).rows;
      return Array.isArray(result[0]) ? result[0] : result;
    },
    async transaction(work, isolation) {
      if (pgPool && onClient) return runOnClient(pgPool, onClient, work, isolation);
      // A pooler accepts connections while its database is down, so each retry would lose one at its BEGIN.
      await pgPool?.query("SELECT 1");
      return runGuarded(db, work, isolation);
    },
  };
}

function runGuarded<Tx extends object>(db: Database<Tx>, work: (tx: Tx) => Promise<void>, isolationLevel?: Isolation) {
  const config = isolationLevel && { isolationLevel };
  return new DrizzleGuard<Tx>().run((guarded) => db.transaction(guarded as typeof work, config), work);
}

async function runOnClient<Tx extends object>(
  pool: PgPool,
  onClient: (client: unknown) => Database<Tx>,
  work: (tx: Tx) => Promise<void>,
  isolation?: Isolation,
): Promise<void> {
  const borrowed = await borrowFromPg(pool);
  let errorOfWork: unknown;
  const run = async (tx: Tx) => {
    try {
      await work(tx);
    } catch (error) {
      errorOfWork = error;
      throw error;
    }
  };
  try {
    const db = onClient(borrowed.connection);
    check(db.$client === borrowed.connection, "`onClient` must return Drizzle on the client that it is given.");
    await runGuarded(db, run, isolation);
  } catch (error) {
    // Drizzle throws the work's own error only after a successful ROLLBACK.
    if (error === errorOfWork && !isReadOnly(error)) borrowed.release();
    else borrowed.destroy();
    throw error;
  }
  borrowed.release();
}

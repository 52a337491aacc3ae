// Decides the transactions of senders that have died or lost a connection.
import { addAbortSignal } from "node:stream";
import type { Check } from "./broker.js";
import type { Context } from "./context.js";
import { describe } from "./errors.js";
import { mayDecide } from "./identity.js";
import { commit, rollBack } from "./send.js";

const LIMIT_WAIT = `SET LOCAL lock_timeout = '1s'`;
const INSERT_FENCE = `INSERT INTO tallymq_txn (txn_id, state, created_ms)
  VALUES ($1, 2, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING`;
const SELECT_STATE = `SELECT state FROM tallymq_txn WHERE txn_id = $1 FOR UPDATE`;
const REWRITE_ROW = `UPDATE tallymq_txn SET state = state WHERE txn_id = $1`;
const COMMITTED = 1;
const FENCED = 2;
const NO_DATABASE = "00000000000000010000000000000000"; // Only a library's check function can decide.

/** Answers the group's checks until the stream breaks. */
export async function answerChecks(context: Context): Promise<void> {
  const { broker, group, heartbeatMs, stopping } = context;
  const checks = addAbortSignal(stopping, broker.client.checks({ producerGroup: group, heartbeatMs }));
  checks.on("error", () => {}); // Cancelling it is an error event.
  const giveUp = () => {
    checks.destroy(new Error("the Checks stream is silent"));
    broker.reconnect(); // Otherwise the next stream would use the same dead connection.
  };
  let watchdog = setTimeout(giveUp, 3 * heartbeatMs);
  try {
    for await (const check of checks as AsyncIterable<Check>) {
      clearTimeout(watchdog);
      if (!check.heartbeat && check.database !== NO_DATABASE) {
        // After a failure, the broker will ask again.
        await answer(context, check).catch((error) => console.error(`undecided ${check.id}: ${describe(error)}`));
      }
      watchdog = setTimeout(giveUp, 3 * heartbeatMs);
    }
  } finally {
    clearTimeout(watchdog);
    checks.cancel();
  }
}

async function answer(context: Context, check: Check): Promise<void> {
  const state = await context.database(async (_db, sql) => {
    await sql(LIMIT_WAIT);
    if (!(await mayDecide(sql, context.group, check))) return "foreign";
    await sql(INSERT_FENCE, check.id);
    const [row] = await sql<{ state: number }>(SELECT_STATE, check.id);
    await sql(REWRITE_ROW, check.id); // Only after a write does COMMIT wait for a synchronous replica.
    return row?.state;
  });
  if (state === "foreign") throw new Error(`it ran in the database ${check.database}: see tallymq transaction adopt`);
  if (state === COMMITTED) await commit(context, check);
  if (state === FENCED) await rollBack(context, check);
}

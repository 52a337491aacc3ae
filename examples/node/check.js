import { PRODUCER_GROUP, broker, call, reconnect, transaction } from "./connections.js";
import { commit } from "./send.js";

const LIMIT_WAIT = `SET LOCAL lock_timeout = '1s'`;
const INSERT_FENCE = `INSERT INTO tallymq_txn (txn_id, state, created_ms)
  VALUES ($1, 2, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING`;
const SELECT_STATE = `SELECT state FROM tallymq_txn WHERE txn_id = $1 FOR UPDATE`;
const REWRITE_ROW = `UPDATE tallymq_txn SET state = state WHERE txn_id = $1`;
const COMMITTED = 1;
const FENCED = 2;
const HEARTBEAT_MS = Number(process.env.HEARTBEAT_MS ?? 10_000);

/** Decides the group's transactions in doubt until the stream breaks. It suits any application. */
export async function answerChecks() {
  const checks = broker.checks({ producerGroup: PRODUCER_GROUP, heartbeatMs: HEARTBEAT_MS });
  checks.on("error", () => {}); // Cancelling it is an error event.
  const giveUp = () => {
    checks.destroy(new Error("the Checks stream is silent"));
    reconnect(); // Otherwise the next stream would use the same dead connection.
  };
  let watchdog = setTimeout(giveUp, 3 * HEARTBEAT_MS);
  try {
    for await (const check of checks) {
      clearTimeout(watchdog);
      if (!check.heartbeat) {
        // After a failure, the broker will ask again.
        await answer(check).catch((error) => console.error(`undecided ${check.id}: ${error.message}`));
      }
      watchdog = setTimeout(giveUp, 3 * HEARTBEAT_MS);
    }
  } finally {
    clearTimeout(watchdog);
    checks.cancel();
  }
}

async function answer({ transactionId, id }) {
  const state = await transaction(async (db) => {
    await db.query(LIMIT_WAIT);
    await db.query(INSERT_FENCE, [id]);
    const { rows } = await db.query(SELECT_STATE, [id]);
    await db.query(REWRITE_ROW, [id]); // Only after a write does COMMIT wait for a synchronous replica.
    return rows[0]?.state;
  });
  if (state === COMMITTED) {
    console.log("commit", id);
    await commit(transactionId, id);
  } else if (state === FENCED) {
    console.log("rollback", id);
    await call("rollback", { transactionId });
  }
}

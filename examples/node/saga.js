import { CONSUMER_GROUP, addToBalance, call, transaction } from "./connections.js";

const LOCK_BARRIER = `INSERT INTO tallymq_barrier (step_id, state) VALUES ($1, 'new')
  ON CONFLICT (step_id) DO UPDATE SET state = tallymq_barrier.state RETURNING state, detail`;
const MOVE_BARRIER = `UPDATE tallymq_barrier SET state = $2, detail = $3 WHERE step_id = $1`;

/** The action. It returns the barrier's next state, with a result or a reason. */
async function credit(db, { to, amount }) {
  const sql = "UPDATE account SET balance = balance + $1 WHERE id = $2 RETURNING balance";
  const [account] = (await db.query(sql, [amount, to])).rows;
  return account ? ["done", { balance: Number(account.balance) }] : ["declined", "account closed"];
}

/** The compensation. */
const undo = (db, { to, amount }) => addToBalance(db, to, -amount);

/** Runs a command at most once, and returns the state and the detail of its barrier. */
async function run(db, step, phase, transfer) {
  const [barrier] = (await db.query(LOCK_BARRIER, [step])).rows;
  let [state, detail] = [barrier.state, JSON.parse(barrier.detail)];
  if (phase === "action" && state === "new") [state, detail] = await credit(db, transfer);
  else if (phase === "compensation" && ["new", "done"].includes(state)) {
    if (state === "done") await undo(db, transfer);
    state = "compensated";
  } else if (state === "new") throw new Error(`cannot run a ${phase}`);
  await db.query(MOVE_BARRIER, [step, state, JSON.stringify(detail)]);
  return [state, detail];
}

/** Waits for a command of a saga on one topic, and replies. See docs/guides/sagas.md. */
export async function participate(topic) {
  const { messages } = await call("receive", { topic, consumerGroup: CONSUMER_GROUP, waitMs: 20_000 });
  if (messages.length === 0) return;
  const [message] = messages;
  const receipts = [message.receipt];
  const header = (name) => message.headers[`tallymq-saga-${name}`];
  try {
    const isCommand = header("group") === CONSUMER_GROUP && header("topic") === topic;
    if (!isCommand || !header("reply-to")?.endsWith(".replies")) throw new Error("not a command for this group");
    const [step, phase] = [header("step"), header("phase")];
    const [outcome, detail] = await transaction((db) => run(db, step, phase, JSON.parse(message.body)));
    // If the process dies before the ack, the command comes again and gets the same reply from the barrier.
    const body = Buffer.from(JSON.stringify({ step, phase, outcome, detail }));
    await call("send", { messages: [{ topic: header("reply-to"), body }] });
    console.log(phase, header("id"), outcome);
  } catch (error) {
    await call("nack", { receipts, reason: error.message });
    throw error;
  }
  await call("ack", { receipts });
}

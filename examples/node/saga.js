import { CONSUMER_GROUP, addToBalance, call, transaction } from "./connections.js";
import { Unavailable, bodyOf, consumeOne } from "./consume.js";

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
async function run(db, barrier, step, phase, transfer) {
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
export const participate = (topic) => consumeOne(topic, CONSUMER_GROUP, (message) => obey(topic, message));

async function obey(topic, message) {
  const header = (name) => message.headers[`tallymq-saga-${name}`];
  const isCommand = header("group") === CONSUMER_GROUP && header("topic") === topic;
  if (!isCommand || !header("reply-to")?.endsWith(".replies")) throw new Error("not a command for this group");
  const [step, phase, transfer] = [header("step"), header("phase"), JSON.parse(bodyOf(message))];
  let isLocked = false;
  const [outcome, detail] = await transaction(async (db) => {
    const [barrier] = (await db.query(LOCK_BARRIER, [step])).rows;
    isLocked = true;
    return run(db, barrier, step, phase, transfer);
  }).catch((error) => {
    // SQLSTATE classes 22 and 23 mean that the step is no valid key, which is the command's fault.
    throw isLocked || /^2[23]/.test(error.code) ? error : new Unavailable(error.message);
  });
  // If the process dies before the ack, the command comes again and gets the same reply from the barrier.
  const body = Buffer.from(JSON.stringify({ step, phase, outcome, detail }));
  await call("send", { messages: [{ topic: header("reply-to"), body }] });
  console.log(phase, header("id"), outcome);
}

// A hand-written participant of a saga, which credits accounts on PostgreSQL. See docs/guides/sagas.md.
import { Pool, type PoolClient } from "pg";
import { type Message, noDatabase, pgAdapter, Reject, Tally } from "tallymq";

const GROUP = "bank-b";
const LOCK_BARRIER = `INSERT INTO tallymq_barrier (step_id, state) VALUES ($1, 'new')
  ON CONFLICT (step_id) DO UPDATE SET state = tallymq_barrier.state RETURNING state, detail`;
const MOVE_BARRIER = "UPDATE tallymq_barrier SET state = $2, detail = $3 WHERE step_id = $1";
const ADD = "UPDATE account SET balance = balance + $1 WHERE id = $2 RETURNING balance";

type Transfer = { to: string; amount: number };
/** The detail is the action's result, or its reason to decline. */
type Barrier = { state: "new" | "done" | "declined" | "compensated"; detail: unknown };

const pool = new Pool({ connectionString: process.env.DATABASE_URL }).on("error", console.error);
const tally = new Tally({ service: GROUP, nodes: process.env.TALLYMQ_SERVER?.split(","), database: noDatabase });
/** Only opens the transactions. The barrier does the work of an inbox. */
const database = pgAdapter(pool);

/** Runs a command at most once, and returns the next barrier. */
async function run(tx: PoolClient, barrier: Barrier, phase: string, { to, amount }: Transfer): Promise<Barrier> {
  const { state, detail } = barrier;
  if (phase === "action" && state === "new") {
    const [account] = (await tx.query(ADD, [amount, to])).rows;
    if (!account) return { state: "declined", detail: "account closed" };
    return { state: "done", detail: { balance: Number(account.balance) } };
  }
  if (phase === "compensation" && (state === "new" || state === "done")) {
    if (state === "done") await tx.query(ADD, [-amount, to]);
    return { state: "compensated", detail };
  }
  if (state === "new") throw new Error(`A new step cannot run a ${phase}.`);
  return barrier;
}

async function obey(message: Message<Transfer>): Promise<void> {
  const header = (name: string) => message.headers[`tallymq-saga-${name}`] ?? "";
  const step = header("step");
  const phase = header("phase");
  const isCommand = step && header("group") === GROUP && header("topic") === message.topic;
  if (!isCommand || !header("reply-to").endsWith(".replies")) throw new Reject("It is no command for this group.");
  let barrier: Barrier = { state: "new", detail: null };
  await database.transaction(async (tx) => {
    const [row] = (await tx.query(LOCK_BARRIER, [step])).rows;
    const wasDone = Number.parseInt(step.slice(-2), 16) < JSON.parse(header("results")).length;
    if (row.state === "new" && wasDone) throw new Reject(`barrier missing: ${step}`);
    barrier = await run(tx, { state: row.state, detail: JSON.parse(row.detail) }, phase, message.payload);
    await tx.query(MOVE_BARRIER, [step, barrier.state, JSON.stringify(barrier.detail)]);
  });
  const { state, detail } = barrier;
  await tally.send(header("reply-to"), { step, phase, outcome: state, detail }, { key: step.slice(12, 44) });
  console.log(phase, header("id"), state);
}

tally.handle("credits", obey);
tally.handle("credits.undo", obey);
void tally.start();

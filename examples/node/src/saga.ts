// The participant of a saga. Its barrier takes the place of an inbox. See docs/guides/sagas.md.
import type { PoolClient } from "pg";
import { addToBalance, parseTransfer, type Transfer } from "./accounts.js";
import type { Received } from "./tallymq/broker.js";
import { bodyOf, consume } from "./tallymq/consume.js";
import type { Context } from "./tallymq/context.js";
import { Unavailable } from "./tallymq/errors.js";
import { transaction } from "./tallymq/send.js";

const LOCK_BARRIER = `INSERT INTO tallymq_barrier (step_id, state) VALUES ($1, 'new')
  ON CONFLICT (step_id) DO UPDATE SET state = tallymq_barrier.state RETURNING state, detail`;
const MOVE_BARRIER = `UPDATE tallymq_barrier SET state = $2, detail = $3 WHERE step_id = $1`;

/** The detail is the action's result, or its reason to decline. */
type Barrier = { state: "new" | "done" | "declined" | "compensated"; detail: unknown };

async function credit(db: PoolClient, { to, amount }: Transfer): Promise<Barrier> {
  const sql = "UPDATE account SET balance = balance + $1 WHERE id = $2 RETURNING balance";
  const [account] = (await db.query(sql, [amount, to])).rows;
  if (!account) return { state: "declined", detail: "account closed" };
  return { state: "done", detail: { balance: Number(account.balance) } };
}

/** Runs a command at most once, and returns the next barrier. */
async function run(db: PoolClient, { state, detail }: Barrier, phase: string, transfer: Transfer): Promise<Barrier> {
  if (phase === "action" && state === "new") return credit(db, transfer);
  if (phase === "compensation" && (state === "new" || state === "done")) {
    if (state === "done") await addToBalance(db, transfer.to, -transfer.amount);
    return { state: "compensated", detail };
  }
  if (state === "new") throw new Error(`cannot run a ${phase}`);
  return { state, detail };
}

export async function participate(context: Context<PoolClient>, topics: string[]): Promise<void> {
  await Promise.all(topics.map((topic) => consume(context, topic, (message) => obey(context, message))));
}

async function obey(context: Context<PoolClient>, message: Received): Promise<void> {
  const header = (name: string) => message.headers[`tallymq-saga-${name}`] ?? "";
  const step = header("step");
  const phase = header("phase");
  const isCommand = step && header("group") === context.group && header("topic") === message.topic;
  if (!isCommand || !header("reply-to").endsWith(".replies")) throw new Error("not a command for this group");
  const transfer = parseTransfer(bodyOf(message));
  let isLocked = false;
  const { state, detail } = await transaction(context, async (db) => {
    const [row] = (await db.query(LOCK_BARRIER, [step])).rows;
    isLocked = true;
    const next = await run(db, { state: row.state, detail: JSON.parse(row.detail) }, phase, transfer);
    await db.query(MOVE_BARRIER, [step, next.state, JSON.stringify(next.detail)]);
    return next;
  }).catch((cause) => {
    // SQLSTATE classes 22 and 23 mean that the step is no valid key, which is the command's fault.
    throw isLocked || /^2[23]/.test(cause.code) ? cause : new Unavailable("the barrier is unavailable", { cause });
  });
  // If the process dies before the ack, the command comes again and gets the same reply. A repeat is harmless.
  const body = Buffer.from(JSON.stringify({ step, phase, outcome: state, detail }));
  await context.broker.call("Send", { messages: [{ topic: header("reply-to"), body }] });
  console.log(phase, header("id"), state);
}

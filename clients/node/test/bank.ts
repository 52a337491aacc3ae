// The teller or the clerk of tests/workloads/two_banks.py, with the rules of bank_books.py and without sagas.
// Arguments: teller CLUSTER TOPIC KIND WHERE WORKERS, or clerk CLUSTER TOPIC KIND WHERE.
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Tally, type Topic } from "tallymq";
import { open, run, type Stack } from "./stacks.js";

const ACCOUNTS = 100;
const AMOUNT_MAX = 400;
const REGRET_EVERY = 19;
const TRIES_MAX = 3_000;

const [role, cluster = "", name = "", kind, where = "", workers = "0"] = process.argv.slice(2);
const topic: Topic<{ number: number; to: number; amount: number }> = { name };

class Declined extends Error {}

/** Publishes before it knows whether the transfer is declined, so that some messages must be withdrawn. */
async function debit(stack: Stack, tally: Tally, tx: unknown, number: number): Promise<void> {
  const from = (number * 31) % ACCOUNTS;
  const to = (number * 7) % ACCOUNTS;
  const amount = 1 + ((number * 37) % AMOUNT_MAX);
  await run(stack, tx, `INSERT INTO transfer VALUES (${number}, 1, ${amount})`);
  await tally.publish(tx, topic, { number, to, amount }, { key: String(to) });
  const covered = await run(stack, tx, `SELECT 1 FROM account WHERE id = ${from} AND balance >= ${amount} FOR UPDATE`);
  if (covered.length === 0 || number % REGRET_EVERY === 0) throw new Declined();
  await run(stack, tx, `UPDATE account SET balance = balance - ${amount} WHERE id = ${from}`);
}

/** Makes a transfer or records that it was declined, unless the database has either already. */
async function transfer(stack: Stack, tally: Tally, number: number): Promise<void> {
  if ((await run(stack, stack.pool, `SELECT 1 FROM transfer WHERE number = ${number}`)).length > 0) return;
  try {
    await stack.adapter.transaction((tx) => debit(stack, tally, tx, number));
  } catch (error) {
    if (!(error instanceof Declined)) throw error;
    await run(stack, stack.pool, `INSERT INTO transfer VALUES (${number}, 0, 0)`);
  }
}

/** Repeats work through an outage, for up to ten minutes of pauses. */
async function persist(work: () => Promise<void>): Promise<void> {
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    try {
      return await work();
    } catch (error) {
      console.error(String(error));
      await setTimeout(200);
    }
  }
  throw new Error("The outage has not ended.");
}

async function main(): Promise<void> {
  const stack = await open("driver", kind === "postgresql" ? where : `mysql://root@127.0.0.1:${where}/bank`);
  const tally = new Tally({
    service: `${role}-${kind}`,
    nodes: cluster.replace("tally://", "").split(","),
    database: stack.adapter,
    mode: process.env.BANK_MODE === "relay" ? "relay" : "half",
  });
  if (role === "clerk") {
    tally.handle(
      topic,
      async ({ payload: { number, to, amount } }, tx) => {
        await run(stack, tx, `UPDATE account SET balance = balance + ${amount} WHERE id = ${to}`);
        await run(stack, tx, `INSERT INTO receipt (number, amount) VALUES (${number}, ${amount})`);
      },
      { concurrency: 8, leaseMs: 10_000 },
    );
  }
  await persist(() => tally.start());
  // Each line allows the transfers up to a number. Each worker has its own chain of them.
  const chains = Array.from({ length: Number(workers) }, () => Promise.resolve());
  let next = 1;
  for await (const line of createInterface({ input: process.stdin })) {
    for (; next <= Number(line); next++) {
      const number = next;
      const worker = number % chains.length;
      chains[worker] = (chains[worker] as Promise<void>).then(() => persist(() => transfer(stack, tally, number)));
    }
  }
  process.exit();
}

void main();

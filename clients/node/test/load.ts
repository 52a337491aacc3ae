// The sender or the receiver of benchmarks/transfers. Arguments: send or receive, NODES, TOPIC, DATABASE_URL, POOL_SIZE,
// and a sender's MODE.
// Each line of a sender's stdin is a Run of job.py, and is answered with the seconds that each transaction took.
import { Console } from "node:console";
import { createInterface } from "node:readline";
import { Pool } from "pg";
import { pgAdapter, Tally, type Topic } from "tallymq";

type Transfers = Topic<{ to: number }>;

interface Run {
  deadline: number;
  payees: number;
  isIndependent: boolean;
  topics: Transfers[];
}

const ACCOUNTS = 10_000;
const [role = "", nodes = "", name = "", connectionString, poolSize, sending] = process.argv.slice(2);
const database = pgAdapter(new Pool({ connectionString, max: Number(poolSize), idleTimeoutMillis: 0 }));
const mode = sending === "relay" ? "relay" : "half";
// The benchmark reads its replies from stdout.
const logger = new Console(process.stderr);
const tally = new Tally({ service: `${name}-${role}`, nodes: nodes.split(","), database, mode, logger });

async function transfer(run: Run): Promise<void> {
  const payer = Math.floor(Math.random() * ACCOUNTS);
  const payload = { to: payer % run.payees };
  const key = String(payload.to);
  await database.transaction(async (tx) => {
    await tx.query("UPDATE account SET balance = balance - 1 WHERE id = $1", [payer]);
    if (run.isIndependent || run.topics.length === 1) {
      for (const topic of run.topics) await tally.publish(tx, topic, payload, { key });
    } else {
      const messages = run.topics.map((topic) => ({ topic, payload, key }));
      await tally.publishAll(tx, messages);
    }
  });
}

async function repeat(run: Run): Promise<number[]> {
  const taken: number[] = [];
  do {
    const began = performance.now();
    await transfer(run);
    taken.push((performance.now() - began) / 1_000);
  } while (performance.now() < run.deadline);
  return taken;
}

async function main(): Promise<void> {
  if (role === "receive") {
    const topic: Transfers = { name };
    tally.handle(topic, ({ payload }, tx) =>
      tx.query("UPDATE account SET balance = balance + 1 WHERE id = $1", [payload.to]),
    );
  }
  await tally.start();
  console.log("started");
  for await (const line of createInterface({ input: process.stdin })) {
    const [seconds, callers, payees, isIndependent, topics = ""] = line.split(" ");
    const run = {
      deadline: performance.now() + 1_000 * Number(seconds),
      payees: Number(payees),
      isIndependent: isIndependent === "true",
      topics: topics.split(",").map((each) => ({ name: each })),
    };
    const taken = await Promise.all(Array.from({ length: Number(callers) }, () => repeat(run)));
    console.log(JSON.stringify(taken.flat()));
  }
  process.exit();
}

void main();

// The sender or the receiver of benchmarks/node.py. Arguments: send or receive, NODES, TOPIC, DATABASE_URL, POOL_SIZE.
// Each line of a sender's stdin has the seconds, the callers and the accounts of a run, and is answered when it ends.
import { createInterface } from "node:readline";
import { Pool } from "pg";
import { pgAdapter, Tally, type Topic } from "tallymq";

const [role = "", nodes = "", name = "", connectionString, poolSize] = process.argv.slice(2);
const topic: Topic<{ to: number }> = { name };
const database = pgAdapter(new Pool({ connectionString, max: Number(poolSize) }));
const tally = new Tally({ service: `node-${role}`, nodes: nodes.split(","), database });

async function sendUntil(deadline: number, accounts: number): Promise<void> {
  do {
    const to = Math.floor(Math.random() * accounts);
    await database.transaction(async (tx) => {
      await tx.query("UPDATE account SET balance = balance - 1 WHERE id = $1", [to]);
      await tally.publish(tx, topic, { to }, { key: String(to) });
    });
  } while (performance.now() < deadline);
}

async function main(): Promise<void> {
  if (role === "receive") {
    tally.handle(topic, ({ payload }, tx) =>
      tx.query("UPDATE account SET balance = balance + 1 WHERE id = $1", [payload.to]),
    );
  }
  await tally.start();
  console.log("started");
  for await (const line of createInterface({ input: process.stdin })) {
    const [seconds = 0, callers = 0, accounts = 0] = line.split(" ").map(Number);
    const deadline = performance.now() + 1_000 * seconds;
    await Promise.all(Array.from({ length: callers }, () => sendUntil(deadline, accounts)));
    console.log("sent");
  }
  process.exit();
}

void main();

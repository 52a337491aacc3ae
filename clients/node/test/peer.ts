// A bank on PostgreSQL that shares its groups and tables with Python. Arguments: send FROM TO AMOUNT, check or receive.
import { once } from "node:events";
import { Pool } from "pg";
import { pgAdapter, Tally, type Topic } from "tallymq";

const ADD = "UPDATE account SET balance = balance + $1 WHERE id = $2";

const [command, from = "", to = "", amount] = process.argv.slice(2);
const transfers: Topic<{ to: string; amount: number }> = { name: "transfers" };
const pool = new Pool({ connectionString: process.env.DATABASE_URL });
const database = pgAdapter(pool);
const service = command === "receive" ? "bank-b" : "bank-a";
const tally = new Tally({ service, nodes: process.env.TALLYMQ_SERVER?.split(","), database, checkAfterMs: 3_000 });

async function main(): Promise<void> {
  if (command === "receive") tally.handle(transfers, ({ payload }, tx) => tx.query(ADD, [payload.amount, payload.to]));
  await tally.start();
  if (command === "send") {
    await database.transaction(async (tx) => {
      await tx.query(ADD, [-Number(amount), from]);
      await tally.publish(tx, transfers, { to, amount: Number(amount) }, { key: to });
    });
  } else {
    await once(process, "SIGTERM");
  }
  // The process must then end by itself.
  await tally.close();
  await pool.end();
}

void main();

// A bank on PostgreSQL that sends and receives transfers through TallyMQ.
import { addToBalance, parseTransfer, type Transfer } from "./accounts.js";
import { participate } from "./saga.js";
import { report } from "./tallymq/errors.js";
import { createPool, postgres, Tally } from "./tallymq/index.js";

const [command, from = "", to = "", amount = ""] = process.argv.slice(2);
const group = command === "receive" || command === "saga" ? "bank-b" : "bank-a";

const pool = createPool({ connectionString: process.env.DATABASE_URL });
const tally = new Tally({ group, database: postgres(pool) });

async function send(from: string, transfer: Transfer) {
  await tally.transaction(async (db, publish) => {
    await addToBalance(db, from, -transfer.amount);
    publish("transfers", transfer, { key: transfer.to }); // Sent if and only if the debit commits.
  });
}

function receive() {
  tally.consume("transfers", async (message, db) => {
    const { to, amount } = parseTransfer(message.body);
    await addToBalance(db, to, amount); // Commits once, however often the message is delivered.
  });
}

/** Sends with plain SQL, which works in any transaction. `tallymq relay` publishes the row. */
async function insert(from: string, transfer: Transfer) {
  const transaction = postgres(pool);
  await transaction(async (db) => {
    await addToBalance(db, from, -transfer.amount);
    await db.query("INSERT INTO tallymq_messages (topic, message_key, body) VALUES ('transfers', $1, $2)", [
      transfer.to,
      JSON.stringify(transfer),
    ]);
  });
}

function serveUntilSignal(start?: () => void) {
  start?.();
  return new Promise((resolve) => process.once("SIGINT", resolve).once("SIGTERM", resolve));
}

const transfer = /^[1-9]\d{0,14}$/.test(amount) && { to, amount: Number(amount) };
try {
  if (command === "send" && transfer) await send(from, transfer);
  else if (command === "insert" && transfer) await insert(from, transfer);
  else if (command === "check") await serveUntilSignal();
  else if (command === "receive") await serveUntilSignal(receive);
  else if (command === "saga") await participate(tally.context, ["credits", "credits.undo"]);
  else throw new Error("usage: node . send FROM TO AMOUNT | insert FROM TO AMOUNT | check | receive | saga");
} catch (error) {
  report(error);
  process.exitCode = 1;
} finally {
  await tally.close();
  await pool.end();
}

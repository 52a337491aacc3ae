// A bank on PostgreSQL that sends and receives transfers through TallyMQ. See docs/guides/other-languages.md.
import { setTimeout } from "node:timers/promises";
import { answerChecks } from "./check.js";
import { broker, pool } from "./connections.js";
import { insert } from "./insert.js";
import { receive } from "./receive.js";
import { participate } from "./saga.js";
import { send } from "./send.js";

const SAGA_TOPICS = ["credits", "credits.undo"];

/** Repeats a step, with a pause after each failure. */
async function forever(step) {
  for (;;) {
    try {
      await step();
    } catch (error) {
      console.error(error.message);
      await setTimeout(1000);
    }
  }
}

const [command, from, to, amount] = process.argv.slice(2);
const transfer = /^[1-9]\d{0,14}$/.test(amount) && { to, amount: Number(amount) };
try {
  if (command === "send" && transfer) await send(from, transfer);
  else if (command === "insert" && transfer) await insert(from, transfer);
  else if (command === "check") await forever(answerChecks);
  else if (command === "receive") await forever(receive);
  else if (command === "saga") await Promise.all(SAGA_TOPICS.map((topic) => forever(() => participate(topic))));
  else throw new Error("usage: bank.js send FROM TO AMOUNT | insert FROM TO AMOUNT | check | receive | saga");
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
} finally {
  broker.close();
  await pool.end();
}

import { TOPIC, addToBalance, transaction } from "./connections.js";

/** Debits an account and sends the transfer with plain SQL. `tallymq relay` publishes the row. */
export async function insert(from, transfer) {
  await transaction(async (db) => {
    await addToBalance(db, from, -transfer.amount);
    await db.query("INSERT INTO tallymq_messages (topic, message_key, body) VALUES ($1, $2, $3)", [
      TOPIC,
      transfer.to,
      JSON.stringify(transfer),
    ]);
  });
}

// Prepares, commits, answers a check, consumes and acknowledges, all through one address.
import { BrokerConnection, type Check } from "./tallymq/broker.js";

const broker = new BrokerConnection();
const prepare = (text: string) =>
  broker.call("Prepare", {
    producerGroup: "shop",
    requestId: crypto.randomUUID(),
    messages: [{ topic: "orders", key: text, body: Buffer.from(text) }],
  });

const lamp = await prepare("lamp");
await broker.call("Commit", { transactionId: lamp.transactionId });
console.log("committed lamp");

// Leave this one undecided, as a crash would. The broker asks the group what became of it.
const desk = await prepare("desk");
const checks = broker.client.checks({ producerGroup: "shop" }).on("error", () => {}); // Cancelling is an error event.
for await (const check of checks as AsyncIterable<Check>) {
  if (check.id !== desk.id) continue;
  await broker.call("Commit", { transactionId: check.transactionId });
  console.log(`answered the check of ${check.messages[0]?.body}`);
  break;
}
checks.cancel();

const awaited = new Set([...lamp.messageIds, ...desk.messageIds]);
while (awaited.size > 0) {
  const { messages } = await broker.call("Receive", { topic: "orders", consumerGroup: "warehouse", waitMs: 10_000 });
  for (const message of messages) {
    console.log(`received ${message.body}`);
    await broker.call("Ack", { receipts: [message.receipt] });
    awaited.delete(message.id);
  }
}
broker.client.close();

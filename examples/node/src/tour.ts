// Prepares, commits, answers a check, consumes and acknowledges, all through one address.
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const { Broker } = grpc.loadPackageDefinition(loadSync("../../proto/broker.proto", { defaults: true })).tallymq.v1;
const broker = new Broker(process.env.TALLYMQ_SERVER ?? "127.0.0.1:7070", grpc.credentials.createInsecure());
const call = (method, request) => promisify(broker[method]).call(broker, request, { deadline: Date.now() + 30_000 });
const prepare = (text) =>
  call("prepare", { producerGroup: "shop", messages: [{ topic: "orders", key: text, body: Buffer.from(text) }] });

const lamp = await prepare("lamp");
await call("commit", { transactionId: lamp.transactionId });
console.log("committed lamp");

// Leave this one undecided, as a crash would. The broker asks the group what became of it.
const desk = await prepare("desk");
const checks = broker.checks({ producerGroup: "shop" }).on("error", () => {}); // Cancelling it is an error event.
for await (const check of checks) {
  if (check.id !== desk.id) continue;
  await call("commit", { transactionId: check.transactionId });
  console.log(`answered the check of ${check.messages[0].body}`);
  break;
}
checks.cancel();

const awaited = new Set([...lamp.messageIds, ...desk.messageIds]);
while (awaited.size > 0) {
  const { messages } = await call("receive", { topic: "orders", consumerGroup: "warehouse", waitMs: 10_000 });
  for (const message of messages) {
    console.log(`received ${message.body}`);
    await call("ack", { receipts: [message.receipt] });
    awaited.delete(message.id);
  }
}
broker.close();

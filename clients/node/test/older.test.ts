// The node is of 0.6.0, which knows neither runs nor postponing.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Postpone } from "tallymq";
import { latch, Service, waitFor } from "./support.js";

test("a postponement uses an attempt, and the key keeps its order", async (t) => {
  const service = await Service.start(t);
  for (const label of ["a", "b", "c"]) await service.tally.send(service.topic, label, { key: "k" });
  const attempts: number[] = [];
  const labels = await service.received(({ payload, attempt }) => {
    if (payload === "b" && attempts.push(attempt) < 4) throw new Postpone(20);
  });
  assert.deepEqual(labels, ["a", "b", "c"]);
  // Only the answer to the first one shows that the node is older.
  assert.deepEqual(attempts, [1, 1, 2, 3]);
  assert.equal(service.logs.length, 1);
  assert.match(service.logs.join(), /Postponing needs TallyMQ 0.7.0/);
});

test("a message whose rows another session holds uses no attempt", async (t) => {
  const service = await Service.start(t);
  const { tally, topic, name, stack } = service;
  const id = await tally.send(topic, "blocked", { key: "k" });
  let blocks = 0;
  const { query } = stack.adapter;
  stack.adapter.query = (tx, statement) =>
    query(tx, statement).catch((error) => {
      blocks++;
      throw error;
    });
  const [held, noteHeld] = latch();
  const holding = service.transaction(async (tx) => {
    await service.sql(`INSERT INTO tallymq_inbox VALUES ('${name}', '${id}', '${name}', 0, 0, 1)`, tx);
    noteHeld();
    // Only the answer to the first block shows that the node is older.
    await waitFor("three blocks", () => blocks >= 3);
    throw new Error("rolled back");
  });
  await held;
  const attempts: number[] = [];
  const received = service.received(({ attempt }) => attempts.push(attempt));
  await assert.rejects(holding, /rolled back/);
  await received;
  assert.deepEqual(attempts, [1]);
});

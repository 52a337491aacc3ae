// The node is of 0.6.0, which knows neither runs nor postponing.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Postpone } from "tallymq";
import { Service } from "./support.js";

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

// A connection that breaks after the handler was called, beyond the conformance suite's scenarios.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Starter } from "./starter.js";
import { IS_POSTGRES, Service } from "./support.js";

const BREAK = IS_POSTGRES ? "SELECT pg_terminate_backend(pg_backend_pid())" : "KILL CONNECTION_ID()";

test("a connection that breaks in the client's own work after the handler is free only four times", async (t) => {
  const service = await Service.start(t);
  const starter = await Starter.start(t, service);
  const { adapter } = service.stack;
  const { query } = adapter;
  const attempts: number[] = [];
  const doomed = new Set<unknown>();
  adapter.query = async (tx, statement) => {
    // A participant stores its result after the handler.
    if (doomed.has(tx) && statement.text.includes("tallymq_barrier")) await service.sql(BREAK, tx);
    return query(tx, statement);
  };
  service.tally.handle(
    service.topic,
    ({ attempt, saga }, tx) => {
      attempts.push(attempt);
      saga?.setResult("done");
      if (attempt === 1) doomed.add(tx);
    },
    { sagaParticipant: true },
  );
  await starter.ask("a", "action");
  assert.deepEqual(attempts, [1, 1, 1, 1, 1, 2]);
});

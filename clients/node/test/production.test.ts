// What the conformance suite's production level leaves to each library.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { type TestContext, test } from "node:test";
import { trace } from "@opentelemetry/api";
import type { ReadableSpan } from "@opentelemetry/sdk-trace";
import { type Adapter, type Message, noDatabase, Postpone, Reject, RetryLater, Tally, type Topic } from "tallymq";
import { STACKS } from "./stacks.js";
import { latch, NODES, Service, SLEEP, waitFor } from "./support.js";
import { setUpTracing } from "./telemetry.js";

const withoutDatabase = (t: TestContext, options = {}) =>
  Service.start(t, "driver", { database: noDatabase, ...options });

test("the time limit", { concurrency: true }, async (t) => {
  const cancels = (stack: string) =>
    t.test(`cancels a statement and refuses a late write through ${stack}`, async (t) => {
      const service = await Service.start(t, stack);
      const [resumed, resume] = latch();
      let lateWrite: Promise<unknown> | undefined;
      let firstSignal: AbortSignal | undefined;
      await service.tally.send(service.topic, "a", { key: "k" });
      const handle = async ({ attempt, signal }: Message, tx: unknown) => {
        if (attempt > 1) return service.write(tx, "retried");
        firstSignal = signal;
        lateWrite = resumed.then(() => service.write(tx, "late"));
        await service.write(tx, "early");
        // An ORM that counts its savepoints must still roll back the whole transaction.
        await service.savepoint(tx, async (inner) => {
          await service.sql(SLEEP, inner).catch(String);
          await resumed;
        });
      };
      // The retry needs the first attempt's lock on the inbox row.
      await service.received(handle, { timeoutMs: 1_000 });
      resume();
      await assert.rejects(lateWrite as Promise<unknown>);
      assert.equal(firstSignal?.reason.name, "TimeoutError");
      assert.deepEqual(await service.rows(), ["retried"]);
    });
  await Promise.all(STACKS.map(cancels));
});

test("a time limit is refused with an adapter that would commit a late write", async (t) => {
  const { stack, name, topic } = await Service.create(t);
  const ended = new WeakSet<object>();
  const database: Adapter<{ tx: unknown }> = {
    query: (scope, statement) => stack.adapter.query(ended.has(scope) ? stack.pool : scope.tx, statement),
    transaction: (work, isolation) =>
      stack.adapter.transaction((tx) => {
        const scope = { tx };
        return work(scope).finally(() => ended.add(scope));
      }, isolation),
  };
  const tally = new Tally({ service: name, nodes: NODES, database, topics: [topic] });
  t.after(() => tally.close());
  tally.handle(topic, () => {}, { timeoutMs: 1_000 });
  await assert.rejects(tally.start(), /a late write would commit/);
});

test("a worker waits after four abandoned calls, and goes on when they return", async (t) => {
  const { tally, topic } = await withoutDatabase(t);
  const [resumed, resume] = latch();
  let calls = 0;
  for (const key of "abcde") await tally.send(topic, key, { key });
  tally.handle(topic, () => ++calls && resumed, { concurrency: 1, timeoutMs: 10 });
  await waitFor("the blockage", () => !tally.health().live);
  assert.equal(calls, 4);
  assert.match(tally.health().problems.join(), /4 handler calls were abandoned/);
  resume();
  await waitFor("another call", () => calls > 4);
  assert.equal(tally.health().live, true);
});

test("postponements that share a call each wait for their own delay", async (t) => {
  const { tally, topic } = await withoutDatabase(t);
  const delays = [1_000, 1_003, 1_006, 1_009, 1_200, 3_600_000];
  const [allRunning, open] = latch();
  const dueAt = new Map<string, number>();
  const early: string[] = [];
  let running = 0;
  let returned = 0;
  for (const delay of delays) await tally.send(topic, `${delay}`, { key: `${delay}` });
  const handle = async ({ key, attempt }: Message) => {
    assert.equal(attempt, 1);
    if (!dueAt.has(key)) {
      if (++running === delays.length) open();
      await allRunning;
      dueAt.set(key, Date.now() + Number(key));
      throw new Postpone(Number(key));
    }
    // Two clocks round to a millisecond.
    if (Date.now() + 2 < (dueAt.get(key) as number)) early.push(key);
    returned++;
  };
  tally.handle(topic, handle, { concurrency: delays.length });
  await waitFor("the short delays", () => returned === delays.length - 1);
  assert.deepEqual(early, []);
});

test("an attempt's signal has no listeners of earlier attempts", async (t) => {
  const service = await Service.start(t);
  const counts: number[] = [];
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(({ signal, attempt }) => {
    counts.push(getEventListeners(signal, "abort").length);
    signal.addEventListener("abort", () => {});
    if (attempt === 1) throw new RetryLater("not yet", 1);
  });
  assert.deepEqual(counts, [0, 0]);
});

test("a long integer is not rounded, and can be published again", async (t) => {
  const { tally, name } = await withoutDatabase(t, { mode: "test" });
  const bodies: string[] = [];
  let received: unknown;
  tally.handle(name, ({ payload }) => {
    received = payload;
    return tally.testing().deliver("copies", payload);
  });
  tally.handle("copies", ({ body }) => bodies.push(body.toString()));
  const json =
    '{"to":"李雷","id":1876543210987654321,"others":[-9007199254740993,9007199254740991,0.1,1e+300,"1876543210987654321"]}';
  await tally.testing().deliver(name, Buffer.from(json));
  const others = [-9007199254740993n, 9007199254740991, 0.1, 1e300, "1876543210987654321"];
  assert.deepEqual(received, { to: "李雷", id: 1876543210987654321n, others });
  assert.deepEqual(bodies, [json]);
});

test("a declared topic's format applies to its name, also in the test mode", async (t) => {
  const topics: Topic[] = [
    { name: "orders", format: "exact-json" },
    { name: "notes", format: "text" },
  ];
  const { tally } = await withoutDatabase(t, { mode: "test", topics });
  tally.handle("orders", ({ payload }) => tally.send("orders", payload));
  tally.handle("notes", ({ payload }) => tally.send("notes", payload));
  await tally.testing().deliver("orders", Buffer.from("[9007199254740993123, 7, 0.10]"));
  await tally.testing().deliver("notes", "李雷");
  const [order, note] = await tally.testing().published();
  assert.deepEqual(order?.payload, [9007199254740993123n, 7n, "0.10"]);
  assert.equal(note?.payload, "李雷");
  await assert.rejects(tally.send("notes", {}), /needs a string/);
  await assert.rejects(tally.testing().deliver("notes", Buffer.from([0xff])), /not UTF-8/);
  await assert.rejects(tally.publish(undefined, "notes", "a"), /has no transactions/);
});

test("tracing", async (t) => {
  const spans: ReadableSpan[] = [];
  setUpTracing((span) => spans.push(span));

  await t.test("is off by default, and leaves a handler's own spans alone", async (t) => {
    const service = await withoutDatabase(t);
    let seen: Message | undefined;
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received((message) => {
      seen = message;
      trace.getTracer("application").startSpan("own").end();
    });
    assert.deepEqual(seen?.headers, { "content-type": "application/json" });
    assert(spans.some(({ name }) => name === "own"));
  });

  await t.test("keeps a given context, adds none to a full message, and records a failure", async (t) => {
    const service = await withoutDatabase(t, { tracing: true });
    const traceId = "1".repeat(32);
    const traceparent = `00-${traceId}-${"2".repeat(16)}-01`;
    const full = Object.fromEntries(Array.from({ length: 127 }, (_, index) => [`h${index}`, "v"]));
    const id = await service.tally.send(service.topic, "given", { key: "k", headers: { traceparent } });
    await service.tally.send(service.topic, "full", { key: "k", headers: full });
    const labels = await service.received(({ payload }) => {
      if (payload === "given") throw new Reject("no");
    });
    assert.deepEqual(labels, ["full"]);
    const span = spans.find((each) => each.spanContext().traceId === traceId);
    assert.equal(span?.name, `process ${service.name}`);
    assert.equal(span.attributes["messaging.message.id"], id);
    assert.equal(span.attributes["error.type"], "Reject");
  });
});

// `flush`, beyond the conformance suite's scenarios. No check comes, so only the client's own decisions count.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { noDatabase, Tally } from "tallymq";
import { proxy } from "./proxy.js";
import { STACKS } from "./stacks.js";
import { latch, NODES, Service, waitFor } from "./support.js";

const LONG_MS = 60_000;

/** Returns the labels that another client gets. The sender's database is cut off first, so it decides nothing more. */
async function receivedAfterFreeze(t: TestContext, { stack, name, topic }: Service): Promise<string[]> {
  const { transaction } = stack.adapter;
  stack.adapter.transaction = () => Promise.reject(new Error("The process is frozen."));
  const labels: string[] = [];
  const receiver = new Tally({ service: `${name}-receiver`, nodes: NODES, database: noDatabase });
  t.after(() => receiver.close());
  receiver.handle(topic, ({ payload }) => labels.push(payload));
  await receiver.start();
  await receiver.send(topic, "last", { key: "k" });
  await waitFor("the last message", () => labels.includes("last"));
  stack.adapter.transaction = transaction;
  return labels.slice(0, -1);
}

async function behindProxy(t: TestContext) {
  const link = await proxy(t);
  return { link, service: await Service.start(t, "driver", { nodes: [link.address], timeoutMs: 1_000 }) };
}

for (const stack of STACKS) {
  test(`a flush sends a commit and a rollback of ${stack}, with a pool of one`, async (t) => {
    const service = await Service.start(t, stack, {}, 1);
    const declined = service.transaction(async (tx) => {
      await service.publish(tx, "declined");
      throw new Error("declined");
    });
    await assert.rejects(declined, /declined/);
    await service.transaction((tx) => service.publish(tx, "paid"));
    assert.equal(await service.tally.flush(LONG_MS), true);
    assert.deepEqual(await receivedAfterFreeze(t, service), ["paid"]);
  });

  test(`a flush inside a transaction of ${stack} does not wait for it`, async (t) => {
    const service = await Service.start(t, stack);
    await service.transaction(async (tx) => {
      await service.publish(tx, "open");
      assert.equal(await service.tally.flush(LONG_MS), true);
    });
    assert.deepEqual(await service.received(), ["open"]);
  });
}

test("a flush in a handler that holds the only connection ends at its timeout", async (t) => {
  const service = await Service.start(t, "driver", {}, 1);
  const results: boolean[] = [];
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(async ({ payload }, tx) => {
    if (payload !== "a") return;
    results.push(await service.tally.flush(LONG_MS));
    await service.publish(tx, "b");
    results.push(await service.tally.flush(50));
  });
  assert.deepEqual(results, [true, false]);
});

test("a flush ends under steady load", async (t) => {
  const service = await Service.start(t);
  let commits = 0;
  let isLoaded = true;
  const send = async () => {
    for (; isLoaded; commits++) await service.transaction((tx) => service.publish(tx, "a"));
  };
  const senders = Promise.all([send(), send(), send(), send()]);
  await waitFor("the load", () => commits > 10);
  const results = await Promise.all([service.tally.flush(LONG_MS), service.tally.flush(LONG_MS)]);
  isLoaded = false;
  await senders;
  assert.deepEqual(results, [true, true]);
});

test("a flush repeats a commit that an outage has made the client give up", async (t) => {
  const { link, service } = await behindProxy(t);
  await service.transaction(async (tx) => {
    await service.publish(tx, "paid");
    link.setUp(false);
  });
  await waitFor("the failure", () => service.logs.join().includes("left to a check"));
  assert.equal(await service.tally.flush(LONG_MS), false);
  link.setUp(true);
  await waitFor("a flush to succeed", () => service.tally.flush());
  assert.deepEqual(await receivedAfterFreeze(t, service), ["paid"]);
});

test("a flush rolls back the half message of a publish whose reply was lost", async (t) => {
  const { link, service } = await behindProxy(t);
  await service.transaction((tx) => service.publish(tx, "paid"));
  await service.tally.flush(LONG_MS);
  link.replaceReply("unanswered", () => link.setUp(false));
  await assert.rejects(service.transaction((tx) => service.publish(tx, "unanswered")));
  assert.equal(await service.tally.flush(LONG_MS), false);
  link.setUp(true);
  await waitFor("a flush to succeed", () => service.tally.flush());
  assert.deepEqual(await receivedAfterFreeze(t, service), ["paid"]);
});

test("a flush covers a publish that its transaction's rollback has overtaken", async (t) => {
  const link = await proxy(t);
  const service = await Service.start(t, "driver", { nodes: [link.address] });
  const [stored, noteStored] = latch();
  link.replaceReply("overtaken", noteStored);
  const failed = service.transaction(async (tx) => {
    service.publish(tx, "overtaken").catch(() => {});
    await stored;
    throw new Error("declined");
  });
  await assert.rejects(failed, /declined/);
  assert.equal(await service.tally.flush(50), false);
  link.setUp(false);
  link.setUp(true);
  assert.equal(await service.tally.flush(LONG_MS), true);
  assert.deepEqual(await receivedAfterFreeze(t, service), []);
});

test("after a close, a flush says whether a decision was left", async (t) => {
  const { link, service } = await behindProxy(t);
  await service.transaction(async (tx) => {
    await service.publish(tx, "paid");
    link.setUp(false);
  });
  await service.tally.close();
  assert.equal(await service.tally.flush(), false);

  const other = await Service.start(t);
  await other.transaction((tx) => other.publish(tx, "paid"));
  await other.tally.close();
  assert.equal(await other.tally.flush(), true);
});

for (const mode of ["half", "relay", "test"] as const) {
  test(`with nothing to decide, a flush in the mode ${mode} needs no time and no connection`, async (t) => {
    const service = await Service.create(t, "driver", { mode });
    const { tally, stack } = service;
    assert.equal(await tally.flush(0), true);
    await tally.start();
    if (mode !== "half") await service.transaction((tx) => service.publish(tx, "a"));
    const transaction = t.mock.method(stack.adapter, "transaction");
    assert.equal(await tally.flush(0), true);
    assert.equal(transaction.mock.callCount(), 0);
    await assert.rejects(tally.flush(-1), /`timeoutMs` must be an integer/);
    if (mode === "relay") await service.sql(`DELETE FROM tallymq_messages WHERE topic = '${service.name}'`);
  });
}

// What only Prisma 8 has. tests/clients/node/test_prisma8.py also runs the other suites on it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { prisma8Adapter, prismaAdapter } from "tallymq";
import { prisma8 } from "./stacks.js";
import { DATABASE_URL, latch, Service } from "./support.js";

test("each of the two adapters names the other for its client", async (t) => {
  const old = await Service.create(t, "prisma");
  const current = await Service.create(t, "prisma8");
  assert.throws(() => prismaAdapter(current.stack.pool as never), /Use `prisma8Adapter\(db\)`/);
  assert.throws(() => prisma8Adapter(old.stack.pool as never), /use `prismaAdapter`/);
});

test("the application's transaction timeout does not end a handler", async (t) => {
  const impatient = await prisma8(DATABASE_URL, 10, 1);
  const service = await Service.start(t, "prisma8", { database: impatient.adapter });
  t.after(() => impatient.close());
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(async ({ attempt }, tx) => {
    await service.sql("SELECT pg_sleep(0.05)::text", tx);
    await service.write(tx, `attempt ${attempt}`);
  });
  assert.deepEqual(await service.rows(), ["attempt 1"]);
});

test("publishes wait in order for a savepoint beside them, such as that of a write with nested relations", async (t) => {
  const service = await Service.start(t, "prisma8");
  const slowWrite = (tx: unknown) => service.sql("SELECT pg_sleep(0.1)::text", tx);
  const labels = Array.from({ length: 100 }, (_, index) => `${index}`);
  await service.transaction(async (tx) => {
    const branches = [service.savepoint(tx, slowWrite)];
    // Some begin before the savepoint ends, and the others after it.
    for (const label of labels) {
      branches.push(service.publish(tx, label));
      await setTimeout(2);
    }
    await Promise.all(branches);
  });
  assert.deepEqual(await service.received(), labels);
});

test("a part of the transaction is named as the mistake", async (t) => {
  const service = await Service.start(t, "prisma8");
  const transaction = service.transaction((tx) => service.publish((tx as { orm: unknown }).orm, "a"));
  await assert.rejects(transaction, /not its `orm`/);
});

test("a publish through the outer transaction of a savepoint throws, and sends nothing", async (t) => {
  const service = await Service.start(t, "prisma8");
  const transaction = service.transaction((tx) =>
    service.savepoint(tx, async (inner) => {
      await service.write(inner, "a");
      await service.publish(tx, "a");
    }),
  );
  await assert.rejects(transaction, /publish through the nested transaction's own `tx`/);
  assert.deepEqual(await service.received(), []);
  assert.deepEqual(await service.rows(), []);
});

test("a handler fails although it has caught that error", async (t) => {
  const service = await Service.start(t, "prisma8", { mode: "test" });
  service.tally.handle(service.topic, (_, tx) =>
    service.savepoint(tx, async (inner) => {
      await service.write(inner, "a");
      await service.publish(tx, "a").catch(String);
    }),
  );
  await assert.rejects(service.tally.testing().deliver(service.topic, "a"), /nested transaction's own `tx`/);
  assert.deepEqual(await service.rows(), []);
});

for (const ending of ["returns", "throws"]) {
  test(`a handler that ${ending} while its nested transaction runs uses an attempt, and commits nothing`, async (t) => {
    const service = await Service.start(t, "prisma8");
    const [ended, end] = latch();
    t.after(end);
    await service.tally.send(service.topic, "a", { key: "k" });
    const attempts: number[] = [];
    await service.received(async ({ attempt }, tx) => {
      await service.write(tx, `attempt ${attempt}`);
      if (attempts.push(attempt) > 1) return;
      const [begun, begin] = latch();
      const stay = () => Promise.all([begin(), ended]);
      service.savepoint(tx, stay).catch(String);
      await begun;
      if (ending === "throws") throw new Error("out of stock");
    });
    assert.deepEqual(await service.rows(), ["attempt 2"]);
  });
}

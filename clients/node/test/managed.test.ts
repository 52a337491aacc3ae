// What a managed database does to each adapter's pool.
import assert from "node:assert/strict";
import { test } from "node:test";
import { type Message, mysql2Adapter, pgAdapter } from "tallymq";
import { Failover } from "../dist/tables/failover.js";
import type { Session } from "../dist/tables/sql.js";
import { open, run, STACKS, VARIANTS } from "./stacks.js";
import { DATABASE_URL, IS_POSTGRES, Service, SLEEP, waitFor } from "./support.js";

/** These do not safely survive the end of a session. */
const KEEPERS = IS_POSTGRES ? ["kysely", ...VARIANTS] : [];

/** Changes the only connection of the service's pool. A new one can write, as after a failover. */
function setAccess(service: Service, mode: "READ ONLY" | "READ WRITE") {
  return service.sql(`SET SESSION ${IS_POSTGRES ? "CHARACTERISTICS AS" : ""} TRANSACTION ${mode}`);
}

async function attemptsOf(service: Service, handle?: (message: Message, tx: unknown) => unknown, timeoutMs?: number) {
  const attempts: number[] = [];
  await service.tally.send(service.topic, "a", { key: "k" });
  const record = (message: Message, tx: unknown) => {
    attempts.push(message.attempt);
    return attempts.length === 1 && handle?.(message, tx);
  };
  await service.received(record, { timeoutMs });
  return attempts;
}

test("a read-only connection", { concurrency: true }, async (t) => {
  const isDiscarded = (stack: string) =>
    t.test(`leaves the pool of ${stack}, and uses no attempt`, async (t) => {
      const service = await Service.create(t, stack, {}, 1);
      await setAccess(service, "READ ONLY");
      await assert.rejects(service.tally.start(), /read.only/i);
      await service.tally.start();
      await setAccess(service, "READ ONLY");
      assert.deepEqual(await attemptsOf(service), [1]);
      assert.equal(service.tally.health().live, true);
    });
  const isKept = (stack: string) =>
    t.test(`in the pool of ${stack} leaves the client live, because its server is a primary`, async (t) => {
      const service = await Service.start(t, stack, {}, 1);
      await setAccess(service, "READ ONLY");
      const attempts = attemptsOf(service);
      await waitFor("the refusal", () => /read.only/.test(service.tally.health().problems.join()));
      assert.equal(service.tally.health().live, true);
      await setAccess(service, "READ WRITE");
      assert.deepEqual(await attempts, [1]);
    });
  const stacks = IS_POSTGRES ? [...STACKS, ...VARIANTS] : STACKS;
  await Promise.all(stacks.map((stack) => (KEEPERS.includes(stack) ? isKept(stack) : isDiscarded(stack))));
});

test("after a failover, no pause slows the way through a large pool's connections to the old primary", async () => {
  const poolSize = 100;
  const failover = new Failover({ discardsBy: "closing", poolSize });
  const refuse = () => {
    failover.admitWrite();
    // A connection that is discarded by closing gets no statement.
    return failover.noteFailure({} as Session, { code: "25006" });
  };
  for (let connection = 0; connection < poolSize; connection++) await refuse();
  await refuse();
  await refuse();
  assert.throws(() => failover.admitWrite(), /cannot use the database/);
});

test("without failFast, a client starts while the database is read-only, and catches up", async (t) => {
  const service = await Service.create(t, "driver", { failFast: false });
  const { adapter } = service.stack;
  const { transaction } = adapter;
  const readOnly = `SET ${IS_POSTGRES ? "" : "SESSION "}TRANSACTION READ ONLY`;
  adapter.transaction = (work, ...options) =>
    transaction(
      async (tx) => {
        await service.sql(readOnly, tx);
        // MySQL applies the mode from the next transaction on.
        if (!IS_POSTGRES) await service.sql("BEGIN", tx);
        await work(tx);
      },
      ...options,
    );
  await service.tally.start();
  await waitFor("the problem", () => /read.only/i.test(service.tally.health().problems.join()));
  assert.equal(service.tally.health().live, true);
  adapter.transaction = transaction;
  await waitFor("readiness", () => service.tally.health().ready);
  assert.deepEqual(await attemptsOf(service), [1]);
});

test("a handler's write to another database that is read-only uses an attempt", async (t) => {
  const service = await Service.start(t);
  const other = await Service.create(t, "driver", {}, 1);
  await setAccess(other, "READ ONLY");
  assert.deepEqual(await attemptsOf(service, () => other.write(other.stack.pool, "refused")), [1, 2]);
});

if (IS_POSTGRES) {
  test("a session that stays read-only after its spell ends the liveness, if the pool must keep it", async (t) => {
    const admin = await Service.create(t);
    await admin.sql(`CREATE ROLE ${admin.name} LOGIN SUPERUSER`);
    await admin.sql(`ALTER ROLE ${admin.name} SET default_transaction_read_only = on`);
    const stack = await open("kysely", DATABASE_URL.replace(/\/\/\w+/, `//${admin.name}`), 1);
    const service = await Service.create(t, "driver", { database: stack.adapter, failFast: false });
    t.after(() => stack.close());
    const { tally } = service;
    await tally.start();
    await waitFor("the refusal", () => /read.only/.test(tally.health().problems.join()));
    assert.equal(tally.health().live, true);

    await admin.sql(`ALTER ROLE ${admin.name} RESET default_transaction_read_only`);
    await waitFor("the blockage", () => !tally.health().live);
    assert.match(tally.health().problems.join(), /cannot discard it/);
    await run(stack, stack.pool, "SET default_transaction_read_only = off");
    await waitFor("liveness", () => tally.health().live);
  });

  test("the time limit cancels a statement under SET ROLE", async (t) => {
    const admin = await Service.create(t);
    await admin.sql(`CREATE ROLE ${admin.name}`);
    await admin.sql(`GRANT ALL ON ALL TABLES IN SCHEMA public TO ${admin.name}`);
    const pool = new (await import("pg")).Pool({ connectionString: DATABASE_URL, options: `-c role=${admin.name}` });
    const service = await Service.create(t, "driver", { database: pgAdapter(pool) });
    t.after(() => pool.end());
    await service.tally.start();
    // The retry needs the first attempt's lock on the inbox row.
    assert.deepEqual(await attemptsOf(service, (_, tx) => service.sql(SLEEP, tx), 500), [1, 2]);
    assert.doesNotMatch(service.logs.join(), /was not cancelled/);
  });
} else {
  test("a server that becomes read-only under a handler uses no attempt", async (t) => {
    const admin = await Service.create(t);
    await admin.sql(`CREATE USER ${admin.name}`);
    await admin.sql(`GRANT ALL ON bank.* TO ${admin.name}`);
    const pool = (await import("mysql2/promise")).createPool(DATABASE_URL.replace("root@", `${admin.name}@`));
    const service = await Service.create(t, "driver", { database: mysql2Adapter(pool) });
    t.after(() => pool.end());
    await service.tally.start();
    const attempts = attemptsOf(service, async (_, tx) => {
      await admin.sql("SET GLOBAL read_only = ON");
      await service.write(tx, "refused");
    });
    const isRefused = () => /read.only/.test([...service.tally.health().problems, ...service.logs].join());
    await waitFor("the refusal", isRefused).finally(() => admin.sql("SET GLOBAL read_only = OFF"));
    assert.deepEqual(await attempts, [1, 1]);
  });
}

// The transactions that an application opens by itself: in a handler, and around `send`.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, type TestContext, test } from "node:test";
import type { Knex } from "knex";
import type { Kysely } from "kysely";
import { Tally } from "tallymq";
import type { PrismaClient } from "./generated/postgresql/client.js";
import { STACKS } from "./stacks.js";
import { IS_POSTGRES, latch, Service } from "./support.js";

const SECOND_TRANSACTION = /second transaction.*allowNewTransactions.*AsyncLocalStorage\.bind/;
const SENDS_AT_ONCE = /`send` acts at once.*`immediate: true`.*AsyncLocalStorage\.bind/;
const ORMS = STACKS.filter((name) => name !== "driver");

const start = (t: TestContext, stack: string) => Service.start(t, stack, { mode: "test" });
const deliver = ({ tally }: Service, topic: string) => tally.testing().deliver(topic, "a");
const payloadsOf = async ({ tally }: Service) => (await tally.testing().published()).map(({ payload }) => payload);

/** Begins a transaction as the application does. `Service.transaction` takes the way of the client's own. */
function transact(service: Service, work: (tx: unknown) => Promise<unknown>): Promise<unknown> {
  return service.stack.transaction?.(work) ?? service.transaction(work);
}

/** Writes and publishes in a transaction of its own, as a service does that was written for web requests. */
function credit(service: Service, label: string) {
  return transact(service, async (tx) => {
    await service.write(tx, label);
    await service.publish(tx, label);
  });
}

for (const stack of STACKS) {
  describe(`a second transaction on ${stack}`, () => {
    test("commits nothing, fails the attempt although its error is caught, and is logged once", async (t) => {
      const service = await start(t, stack);
      service.tally.handle("caught", async (_, tx) => {
        await service.write(tx, "handler");
        await credit(service, "apart").catch(String);
      });
      await assert.rejects(deliver(service, "caught"), SECOND_TRANSACTION);
      assert.deepEqual(await service.rows(), []);
      assert.deepEqual(await payloadsOf(service), []);
      assert.equal(service.logs.length, 1);
      assert.match(service.logs.join(), SECOND_TRANSACTION);
    });

    test("commits if the handler allows it", async (t) => {
      const service = await start(t, stack);
      service.tally.handle("allowed", () => credit(service, "apart"), { allowNewTransactions: true });
      await deliver(service, "allowed");
      assert.deepEqual(await service.rows(), ["apart"]);
    });

    test("is not a savepoint, another pool's transaction, the client's own, or another client's publish", async (t) => {
      const service = await start(t, stack);
      const other = await start(t, stack);
      const twin = new Tally({ service: service.name, database: service.stack.adapter, mode: "test" });
      await twin.start();
      service.tally.handle("right", async (_, tx) => {
        await service.savepoint(tx, async (inner) => {
          await service.write(inner, "nested");
          await service.publish(inner, "nested");
        });
        await credit(other, "elsewhere");
        await service.tally.migrate();
        await twin.publish(tx, "mails", "twin");
      });
      await deliver(service, "right");
      assert.deepEqual(await service.rows(), ["nested"]);
      assert.deepEqual(await other.rows(), ["elsewhere"]);
      assert.deepEqual(service.logs, []);
    });

    test("is not a job that is bound to its request, or an audit after the handler's end", async (t) => {
      const service = await start(t, stack);
      const request = AsyncLocalStorage.bind(() => credit(service, "request"));
      const [ended, end] = latch();
      let audit: Promise<unknown> | undefined;
      service.tally.handle("fails", async () => {
        await request();
        audit = ended.then(() => credit(service, "audit")).then(() => service.tally.send("mails", "alert"));
        throw new Error("no funds");
      });
      await assert.rejects(deliver(service, "fails"), /no funds/);
      end();
      await audit;
      assert.deepEqual(await service.rows(), ["audit", "request"]);
      assert.deepEqual(await payloadsOf(service), ["request", "audit", "alert"]);
    });
  });
}

for (const stack of ORMS) {
  describe(`a transaction of ${stack}`, () => {
    test("is refused in a handler although it publishes nothing, and catches the error of its write", async (t) => {
      const service = await start(t, stack);
      service.tally.handle("thrown", () => transact(service, (tx) => service.write(tx, "thrown")));
      service.tally.handle("caught", () => transact(service, (tx) => service.write(tx, "caught").catch(String)));
      await assert.rejects(deliver(service, "thrown"), SECOND_TRANSACTION);
      await assert.rejects(deliver(service, "caught"), SECOND_TRANSACTION);
      assert.deepEqual(await service.rows(), []);
    });

    test("that only reads is allowed in a handler, and may send", { skip: stack === "typeorm" }, async (t) => {
      const service = await start(t, stack);
      const { readOnly = (work) => transact(service, work) } = service.stack;
      const read = (tx: unknown) => service.sql(`SELECT label FROM ${service.name}`, tx);
      service.tally.handle("reads", async (_, tx) => {
        await readOnly(read);
        await service.write(tx, "handler");
      });
      await deliver(service, "reads");
      await service.stack.readOnly?.(() => service.tally.send("mails", "report"));
      assert.deepEqual(await service.rows(), ["handler"]);
      assert.deepEqual(service.logs, []);
    });

    test("does not commit after a caught refusal of `send`, whose stack names the line", async (t) => {
      const service = await start(t, stack);
      const debit = transact(service, async function sendsTooEarly(tx) {
        await service.write(tx, "debit");
        await service.tally.send("mails", "plain").catch(String);
      });
      await assert.rejects(debit, { message: SENDS_AT_ONCE, stack: /sendsTooEarly/ });
      assert.deepEqual(await service.rows(), []);
      assert.deepEqual(await payloadsOf(service), []);
      assert.equal(service.logs.length, 1);
    });

    test("allows a `send` that is immediate, comes after it, or belongs to another request or pool", async (t) => {
      const service = await start(t, stack);
      const other = await start(t, stack);
      const { tally } = service;
      const request = AsyncLocalStorage.bind(() => tally.send("mails", "request"));
      const [committed, noteCommit] = latch();
      let later: Promise<unknown> | undefined;
      await transact(service, async () => {
        await tally.send("mails", "immediate", { immediate: true });
        await request();
        await other.tally.send("mails", "elsewhere");
        later = committed.then(() => tally.send("mails", "later"));
      });
      await tally.send("mails", "after");
      noteCommit();
      await later;
      assert.deepEqual(await payloadsOf(service), ["immediate", "request", "after", "later"]);
    });

    test("does not commit after a caught publish on the pool, or without a transaction", async (t) => {
      const service = await start(t, stack);
      for (const wrong of [service.stack.pool, undefined]) {
        const debit = transact(service, async (tx) => {
          await service.write(tx, "debit");
          await service.publish(wrong, "a").catch(String);
        });
        await assert.rejects(debit, /needs an open transaction|must be your transaction/);
      }
      assert.deepEqual(await service.rows(), []);
      assert.equal(service.logs.length, 2);
    });

    test("commits a publish that is not awaited", async (t) => {
      const service = await start(t, stack);
      await transact(service, async (tx) => void service.publish(tx, "a"));
      assert.deepEqual(await payloadsOf(service), ["a"]);
    });
  });
}

describe("each ORM's own ways", { skip: !STACKS.includes("knex") }, () => {
  test("Knex allows `send` after a commit by hand, and a callback without a promise stays open", async (t) => {
    const service = await start(t, "knex");
    const knex = service.stack.pool as Knex;
    await knex.transaction((trx) => {
      void trx(service.name).insert({ label: "a" }).then(trx.commit, trx.rollback);
    });
    let sent: Promise<unknown> | undefined;
    await knex.transaction(async (trx) => {
      sent = Promise.resolve(trx.commit()).then(() => service.tally.send("mails", "after"));
      await sent;
    });
    await sent;
    assert.deepEqual(await service.rows(), ["a"]);
    assert.deepEqual(await payloadsOf(service), ["after"]);
  });

  test("Knex's provider of transactions is refused in a handler, unless it is read-only", async (t) => {
    const service = await start(t, "knex");
    const knex = service.stack.pool as Knex;
    const use = async (readOnly: boolean) => {
      const trx = await knex.transactionProvider({ readOnly })();
      await trx.commit();
    };
    service.tally.handle("writes", () => use(false).catch(String));
    service.tally.handle("reads", () => use(true));
    await assert.rejects(deliver(service, "writes"), SECOND_TRANSACTION);
    await deliver(service, "reads");
  });

  test("Sequelize allows `send` in `afterCommit`", async (t) => {
    const service = await start(t, "sequelize");
    const sequelize = service.stack.pool as import("sequelize").Sequelize;
    await sequelize.transaction(async (tx) =>
      tx.afterCommit(async () => void (await service.tally.send("mails", "a"))),
    );
    assert.deepEqual(await payloadsOf(service), ["a"]);
  });

  test("Kysely's controlled transaction is refused in a handler, unless it is read-only", async (t) => {
    const service = await start(t, "kysely");
    const db = service.stack.pool as Kysely<unknown>;
    service.tally.handle("writes", () => db.startTransaction().setIsolationLevel("serializable").execute());
    service.tally.handle("reads", async () => {
      const tx = await db.startTransaction().setAccessMode("read only").execute();
      await tx.commit().execute();
    });
    await assert.rejects(deliver(service, "writes"), SECOND_TRANSACTION);
    await deliver(service, "reads");
  });

  test("Prisma's models, lists of statements and extended clients may only read in a handler", async (t) => {
    const service = await start(t, "prisma");
    const prisma = service.stack.pool as PrismaClient;
    const extended = prisma.$extends({ client: { $name: () => "extended" } });
    await service.sql("CREATE TABLE prisma_note (label VARCHAR(40) PRIMARY KEY)");
    const data = { label: "a" };
    const writes = [
      () => prisma.$transaction([prisma.note.count(), prisma.note.create({ data })]),
      () => prisma.$transaction((tx) => tx.note.create({ data })),
      () => extended.$transaction((tx) => tx.note.create({ data })),
    ];
    for (const [place, write] of writes.entries()) {
      service.tally.handle(`writes${place}`, write);
      await assert.rejects(deliver(service, `writes${place}`), SECOND_TRANSACTION);
    }
    let results: unknown[] = [];
    service.tally.handle("reads", async (_, tx) => {
      const page = await prisma.$transaction([prisma.note.findMany(), prisma.note.count()]);
      results = [page, await extended.$transaction(async (own) => own.$name())];
      await (tx as PrismaClient).$transaction((nested) => nested.note.create({ data }));
    });
    await deliver(service, "reads");
    assert.deepEqual(results, [[[], 0], "extended"]);
    assert.deepEqual(await prisma.note.findMany(), [data]);
    await service.sql("DROP TABLE prisma_note");
  });

  test("Prisma's read-only transaction keeps its isolation level", async (t) => {
    const service = await start(t, "prisma");
    const prisma = service.stack.pool as PrismaClient;
    // Not the database's default.
    const isolationLevel = IS_POSTGRES ? "RepeatableRead" : "ReadCommitted";
    let seen: unknown[] = [];
    const readTwice = async (tx: unknown) => {
      await service.sql(`SELECT label FROM ${service.name}`, tx);
      await service.write(prisma, "meanwhile");
      seen = await service.sql(`SELECT label FROM ${service.name}`, tx);
    };
    service.tally.handle("reads", () => prisma.$transaction(readTwice, { isolationLevel }));
    await deliver(service, "reads");
    assert.equal(seen.length, IS_POSTGRES ? 0 : 1);
  });

  test("a statement that a successful handler has left behind is logged once", async (t) => {
    const service = await start(t, "driver");
    const [resumed, resume] = latch();
    let late: Promise<unknown> | undefined;
    service.tally.handle("late", (_, tx) => {
      late = resumed.then(() => Promise.allSettled([service.write(tx, "a"), service.write(tx, "b")]));
    });
    await deliver(service, "late");
    resume();
    await late;
    assert.equal(service.logs.length, 1);
    assert.match(service.logs.join(), /statement was not run/);
  });
});

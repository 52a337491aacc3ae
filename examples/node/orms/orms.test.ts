// What the conformance suite cannot reach. tests/examples/test_other_languages.py starts the servers.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { EventEmitter, once } from "node:events";
import { after, type TestContext, test } from "node:test";
import { PrismaPg } from "@prisma/adapter-pg";
import { eq, sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import pg from "pg";
import { addToBalance } from "../src/accounts.js";
import { describe, Unavailable } from "../src/tallymq/errors.js";
import { BrokerConnection, createPool, type Database, type Publish, postgres, Tally } from "../src/tallymq/index.js";
import { database as withDrizzle } from "./drizzle.js";
import { type Prisma, PrismaClient } from "./generated/client.js";
import { database as withPrisma } from "./prisma.js";

const config = { connectionString: process.env.DATABASE_URL };
const pool = createPool(config).setMaxListeners(0); // Each PrismaClient adds one.
after(() => pool.end());

const OWN_TRANSACTION = /TallyMQ begins and ends this transaction/;
const SECOND_CONNECTION = /a second connection/;
const OUTSIDE = /wrote outside its transaction.*UPDATE account/;
const TOO_LATE = /an await is missing/;

type Add<Db> = (db: Db, id: string, amount: number) => Promise<unknown>;
type Mistake<Db> = [make: (db: Db, publish: Publish) => unknown, error: RegExp];

/** Sends a transfer for each mistake. The first attempt must fail, and only the second may credit it. */
async function expectRefusals<Db>(t: TestContext, database: Database<Db>, add: Add<Db>, own: Mistake<Db>[]) {
  const withoutAwait = (db: Db, next: () => unknown) =>
    void add(db, "lilei", 5)
      .then(next)
      .catch(() => {});
  const mistakes: Mistake<Db>[] = [
    ...own,
    [(db) => withoutAwait(db, () => add(db, "lilei", -5000)), TOO_LATE],
    [(db, publish) => withoutAwait(db, () => publish("credits", -1)), TOO_LATE],
  ];
  const log = t.mock.method(console, "error", () => {});
  const events = new EventEmitter();
  const tally = new Tally({ group: "orms", database, checkAfterMs: 60_000 });
  t.after(() => tally.close());
  tally.consume("credits", async ({ attempt, body }, db, publish) => {
    await add(db, "hanmeimei", 1);
    if (attempt === 1) await mistakes[Number(body)]?.[0](db, publish);
    else events.emit("retried");
  });
  for (const [index, [, error]] of mistakes.entries()) {
    log.mock.resetCalls();
    const retried = once(events, "retried", { signal: AbortSignal.timeout(60_000) });
    await tally.transaction(async (db, publish) => {
      await add(db, "lilei", -1);
      publish("credits", index);
    });
    await retried;
    assert.match(log.mock.calls.flatMap((call) => call.arguments).join(), error);
  }
  await tally.close();
  assert.deepEqual((await pool.query("SELECT SUM(balance) FROM account")).rows, [{ sum: "2000" }]);
}

test("Drizzle", (t) => {
  const account = pgTable("account", { id: text().primaryKey(), balance: bigint({ mode: "number" }) });
  const add: Add<NodePgDatabase> = (db, id, amount) =>
    db
      .update(account)
      .set({ balance: sql`${account.balance} + ${amount}` })
      .where(eq(account.id, id));
  return expectRefusals(t, withDrizzle(pool), add, [
    [(db) => db.transaction((tx) => add(tx, "lilei", 5)), OWN_TRANSACTION],
    [(db) => db.transaction((tx) => add(tx, "lilei", 5)).catch(() => {}), OWN_TRANSACTION],
    [() => drizzle(pool).transaction((tx) => add(tx, "lilei", 5)), SECOND_CONNECTION],
    [() => add(drizzle(pool), "lilei", 5), SECOND_CONNECTION],
  ]);
});

test("Prisma", (t) => {
  const prisma = new PrismaClient({ adapter: new PrismaPg(pool) });
  const add: Add<Prisma.TransactionClient> = (db, id, increment) =>
    db.account.update({ where: { id }, data: { balance: { increment } } });
  return expectRefusals(t, withPrisma(pool), add, [
    [() => prisma.$transaction((tx) => add(tx, "lilei", 5)), SECOND_CONNECTION],
    [() => add(prisma, "lilei", 5), SECOND_CONNECTION],
    [(db) => db.$executeRaw`COMMIT`, OWN_TRANSACTION],
  ]);
});

test("Prisma's transactions are told apart when they query in the same tick", async (t) => {
  const tally = new Tally({ group: "orms", database: withPrisma(pool) });
  t.after(() => tally.close());
  const events = new EventEmitter();
  const bothBegan = once(events, "2");
  let count = 0;
  const run = () =>
    tally.transaction(async (db) => {
      events.emit(`${++count}`);
      await bothBegan;
      await db.$executeRaw`BEGIN`.catch(() => {});
    });
  await Promise.all([assert.rejects(run, OWN_TRANSACTION), assert.rejects(run, OWN_TRANSACTION)]);
});

test("pg", (t) => {
  const keepAdding = async (db: pg.PoolClient) => {
    for (let count = 0; count < 10; count++) await addToBalance(db, "lilei", 5);
  };
  return expectRefusals(t, postgres(pool), addToBalance, [
    [(db) => db.query("SELECT '--'; /* done */ end"), OWN_TRANSACTION],
    [(db) => db.query("/* a /* b */ c */ COMMIT"), /only TallyMQ may commit/],
    [(db) => Promise.all([keepAdding(db), Promise.reject(new Error("no rates"))]), /no rates/],
    [(db) => db.query("SELECT 1", () => assert.throws(() => db.query("SELECT 1 / 0"))), TOO_LATE],
  ]);
});

test("savepoints and literals are allowed, and a late publish or statement is not", async (t) => {
  const tally = new Tally({ group: "orms", database: postgres(pool) });
  t.after(() => tally.close());
  const late = await tally.transaction(async (db, publish) => {
    await db.query("SAVEPOINT a; SELECT '; COMMIT'; DO $$ BEGIN NULL; END $$; ROLLBACK TO a -- ; END");
    db.release();
    return { db, publish };
  });
  assert.throws(() => late.publish("credits", 0), TOO_LATE);
  await tally.transaction(async () => assert.throws(() => late.db.query("SELECT 1"), TOO_LATE));
});

test("work that outlives its transaction may take the same connection from the pool", async () => {
  const tiny = createPool({ ...config, max: 1, allowExitOnIdle: true });
  const tally = new Tally({ group: "orms", database: postgres(tiny) });
  const later = await tally.transaction(async () => AsyncResource.bind(() => drizzle(tiny).transaction(async () => 1)));
  await tally.close();
  assert.equal(await later(), 1);
});

test("a sender whose rows are in its caller's transaction is refused", async (t) => {
  const tally = new Tally({ group: "orms", database: postgres(pool) });
  t.after(() => tally.close());
  const outer = drizzle(pool).transaction(async (tx) => {
    await tx.execute("UPDATE account SET balance = balance - 1");
    await assert.rejects(
      tally.transaction(() => tx.execute("SELECT 1")),
      (error) => SECOND_CONNECTION.test(describe(error)),
    );
    await tally.transaction(async (_db, publish) => publish("credits", 0));
  });
  await assert.rejects(outer, /without a statement/);
});

test("close waits for a running transaction, and bytes are sent as they are", async (t) => {
  const tally = new Tally({ group: "orms", database: postgres(pool) });
  const call = t.mock.method(tally.context.broker, "call");
  const body = Buffer.from([0, 255]);
  void tally.transaction(async (db, publish) => {
    await db.query("SELECT 1");
    publish("credits", body);
  });
  await tally.close();
  assert.equal(call.mock.calls.at(-1)?.arguments[0], "Commit");
  const broker = new BrokerConnection();
  t.after(() => broker.client.close());
  const { messages } = await broker.call("Receive", { topic: "credits", consumerGroup: "orms", waitMs: 9000 });
  assert.deepEqual(messages[0]?.body, body);
});

test("an ordinary pool is refused", async (t) => {
  const tally = new Tally({ group: "orms", database: postgres(new pg.Pool({ ...config, allowExitOnIdle: true })) });
  t.after(() => tally.close());
  await assert.rejects(
    tally.transaction(async () => {}),
    /createPool/,
  );
});

test("a prepare whose reply is lost is rolled back without a check", async (t) => {
  const broker = new BrokerConnection();
  const call = broker.call.bind(broker);
  const replies = new EventEmitter();
  let isFirst = true;
  broker.call = async (method, request) => {
    const reply = await call(method, request);
    replies.emit(method, reply);
    if (!isFirst) return reply;
    isFirst = false;
    throw new Unavailable("no reply");
  };
  const tally = new Tally({ group: "orms", database: postgres(pool), broker, checkAfterMs: 600_000 });
  t.after(() => tally.close());
  const signal = AbortSignal.timeout(60_000);
  const [[lost]] = await Promise.all([
    once(replies, "Prepare", { signal }),
    once(replies, "Rollback", { signal }),
    assert.rejects(
      tally.transaction((db, publish) => db.query("SELECT 1").then(() => publish("credits", 0))),
      Unavailable,
    ),
  ]);
  await assert.rejects(call("Commit", lost), /ALREADY_ROLLED_BACK/);
});

const CREDIT = "UPDATE account SET balance = balance + 1 WHERE id = 'hanmeimei'";

/** Returns the money that has appeared without a debit, and removes it. */
async function takeSurplus(): Promise<number> {
  const [{ surplus }] = (await pool.query("SELECT SUM(balance)::int - 2000 AS surplus FROM account")).rows;
  await pool.query("UPDATE account SET balance = balance - $1 WHERE id = 'hanmeimei'", [surplus]);
  return surplus;
}

function captureLog(t: TestContext): () => string {
  const log = t.mock.method(console, "error", () => {});
  return () => log.mock.calls.flatMap((call) => call.arguments).join();
}

function testOrm<Db>(
  name: string,
  open: (pool: pg.Pool) => Database<Db>,
  on: (pool: pg.Pool) => Db,
  run: (db: Db, sql: string) => Promise<unknown>,
) {
  const start = (t: TestContext, ownPool = pool) => {
    const tally = new Tally({ group: "orms", database: open(ownPool), leaseMs: 600_000 });
    t.after(() => tally.close());
    return tally;
  };
  /** Returns the rest of a task that the current callback has not awaited. */
  const creditLater = (db: Db) => AsyncResource.bind(() => run(db, CREDIT).catch(() => {}));

  for (const through of ["db", "the pool"]) {
    test(`${name}: a write through ${through} during Prepare fails the transaction`, async (t) => {
      const tally = start(t);
      const { broker } = tally.context;
      const call = broker.call.bind(broker);
      const sending = tally.transaction(async (db, publish) => {
        await run(db, CREDIT);
        publish("credits", 0);
        const credit = creditLater(through === "db" ? db : on(pool));
        broker.call = async (method, request) => {
          if (method === "Prepare") await credit();
          return call(method, request);
        };
      });
      const outcome = await sending.catch(describe);
      assert.equal(await takeSurplus(), 0);
      assert.match(String(outcome), through === "db" ? TOO_LATE : SECOND_CONNECTION);
    });

    test(`${name}: a write through ${through} after the commit is logged`, async (t) => {
      const log = captureLog(t);
      const credit = await start(t).transaction(async (db) => creditLater(through === "db" ? db : on(pool)));
      await credit();
      assert.equal(await takeSurplus(), through === "db" ? 0 : 1);
      assert.match(log(), through === "db" ? /an await is missing|committed transaction/ : OUTSIDE);
    });
  }

  test(`${name}: a transaction that an earlier callback has scheduled logs nothing`, async (t) => {
    const log = captureLog(t);
    const tally = start(t);
    const send = () => tally.transaction((db, publish) => run(db, CREDIT).then(() => publish("unread", 0)));
    const scheduled = await tally.transaction(async () => AsyncResource.bind(send));
    await scheduled();
    assert.equal(await takeSurplus(), 1);
    assert.equal(log(), "");
  });

  test(`${name}: a transaction does not commit once close has given up during its Prepare`, async (t) => {
    const tally = start(t);
    const { broker } = tally.context;
    const call = broker.call.bind(broker);
    broker.call = async (method, request) => {
      const reply = await call(method, request);
      if (method === "Prepare") await Promise.race([tally.close(0), once(tally.context.abandoning, "abort")]);
      return reply;
    };
    const sending = tally.transaction((db, publish) => run(db, CREDIT).then(() => publish("unread", 0)));
    await assert.rejects(sending, /gave up/);
    assert.equal(await takeSurplus(), 0);
  });

  test(`${name}: of another pool's statements, only the callback's write to this database is logged`, async (t) => {
    const log = captureLog(t);
    const second = new pg.Pool({ ...config, max: 1 });
    const elsewhere = new pg.Pool({ connectionString: new URL("template1", config.connectionString).href });
    t.after(() => Promise.all([second.end(), elsewhere.end()]));
    const tally = start(t);
    const held = await second.connect();
    const unrelated = second.query(CREDIT);
    await tally.transaction(async () => {
      held.release();
      await unrelated;
      await run(on(second), "SELECT 'DELETE FROM account' FROM account FOR UPDATE");
      await run(on(elsewhere), "CREATE TEMP TABLE note (n int)");
      await run(on(elsewhere), "INSERT INTO note VALUES (1)");
    });
    assert.equal(log(), "");
    await tally.transaction(async () => run(on(second), CREDIT));
    assert.equal(await takeSurplus(), 2);
    assert.match(log(), OUTSIDE);
  });

  for (const where of ["its own code", "a statement"]) {
    test(`${name}: close gives up on a handler that is stuck in ${where}`, { timeout: 25_000 }, async (t) => {
      const events = new EventEmitter();
      const lock = await pool.connect();
      t.after(() => {
        lock.release(true);
        events.emit("wake");
      });
      await lock.query("SELECT pg_advisory_lock(2)");
      const ownPool = createPool(config);
      const tally = start(t, ownPool);
      await tally.context.broker.call("Send", { messages: [{ topic: "stuck", key: "a" }] });
      tally.consume("stuck", async (_message, db) => {
        await run(db, CREDIT);
        const woken = once(events, "wake");
        events.emit("stuck");
        if (where === "a statement") await run(db, "SELECT 1 FROM pg_advisory_xact_lock(2)").catch(() => {});
        await woken;
        await Promise.allSettled([run(db, CREDIT), run(on(pool), CREDIT)]);
        events.emit("returned");
      });
      await once(events, "stuck");
      await tally.close(100);
      await ownPool.end();
      await lock.query("SELECT pg_advisory_unlock(2)");
      events.emit("wake");
      await once(events, "returned");
      assert.equal(await takeSurplus(), 0);

      const next = start(t);
      next.consume("stuck", ({ attempt }, db) => run(db, CREDIT).then(() => events.emit("again", attempt)));
      assert.deepEqual(await once(events, "again"), [1]);
      await next.close();
      assert.equal(await takeSurplus(), 1);
    });
  }
}

testOrm<NodePgDatabase>(
  "Drizzle",
  withDrizzle,
  (pool) => drizzle(pool),
  (db, text) => db.execute(text),
);
testOrm(
  "Prisma",
  withPrisma,
  (pool) => new PrismaClient({ adapter: new PrismaPg(pool) }),
  (db, text) => db.$executeRawUnsafe(text),
);

test("a write from a callback of another pool is logged", async (t) => {
  const log = captureLog(t);
  const second = new pg.Pool(config);
  const tally = new Tally({ group: "orms", database: withDrizzle(pool) });
  t.after(() => Promise.all([tally.close(), second.end()]));
  await second.query("SELECT 1");
  await tally.transaction(() => new Promise((done) => second.query("SELECT 1", () => second.query(CREDIT, done))));
  assert.equal(await takeSurplus(), 1);
  assert.match(log(), OUTSIDE);
});

test("a transaction that outlasts Prisma's timeout does not swallow the pool's next write", async (t) => {
  const tiny = createPool({ ...config, max: 1 });
  const prisma = new PrismaClient({ adapter: new PrismaPg(tiny) });
  const limits = { timeout: 1000, maxWait: 60_000 };
  const database: Database<unknown> = (work) =>
    prisma.$transaction((tx) => work(tx, (...query) => tx.$queryRawUnsafe(...query)), limits);
  const tally = new Tally({ group: "orms", database });
  t.after(() => tally.close().then(() => tiny.end()));
  const unrelated = t.mock.fn(AsyncResource.bind(() => tiny.query(CREDIT)));
  // On a busy machine, the timeout may come before the callback.
  while (unrelated.mock.callCount() === 0) await assert.rejects(tally.transaction(unrelated));
  assert.equal(await takeSurplus(), 1);
});

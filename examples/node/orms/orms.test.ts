// What the conformance suite cannot reach. tests/examples/test_other_languages.py starts the servers.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { after, type TestContext, test } from "node:test";
import { PrismaPg } from "@prisma/adapter-pg";
import { eq, sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import pg from "pg";
import { addToBalance } from "../src/accounts.js";
import { Unavailable } from "../src/tallymq/errors.js";
import { BrokerConnection, createPool, type Database, postgres, Tally } from "../src/tallymq/index.js";
import { database as withDrizzle } from "./drizzle.js";
import { type Prisma, PrismaClient } from "./generated/client.js";
import { database as withPrisma } from "./prisma.js";

const config = { connectionString: process.env.DATABASE_URL };
const pool = createPool(config);
after(() => pool.end());

const OWN_TRANSACTION = /TallyMQ begins and ends this transaction/;
const SECOND_CONNECTION = /a second connection/;

type Add<Db> = (db: Db, id: string, amount: number) => Promise<unknown>;
type Mistake<Db> = [make: (db: Db) => Promise<unknown>, error: RegExp];

/** Sends a transfer for each mistake. The first attempt must fail, and only the second may credit it. */
async function expectRefusals<Db>(t: TestContext, database: Database<Db>, add: Add<Db>, mistakes: Mistake<Db>[]) {
  const log = t.mock.method(console, "error", () => {});
  const events = new EventEmitter();
  const tally = new Tally({ group: "orms", database, checkAfterMs: 60_000 });
  t.after(() => tally.close());
  tally.consume("credits", async ({ attempt, body }, db) => {
    await add(db, "hanmeimei", 1);
    if (attempt === 1) await mistakes[Number(body)]?.[0](db);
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

test("pg", (t) => {
  const keepAdding = async (db: pg.PoolClient) => {
    for (let count = 0; count < 10; count++) await addToBalance(db, "lilei", 5);
  };
  return expectRefusals(t, postgres(pool), addToBalance, [
    [(db) => db.query("SELECT '--'; /* done */ end"), OWN_TRANSACTION],
    [(db) => db.query("/* a /* b */ c */ COMMIT"), /only TallyMQ may commit/],
    [(db) => Promise.all([keepAdding(db), Promise.reject(new Error("no rates"))]), /no rates/],
  ]);
});

test("savepoints and literals are allowed, and a late publish is not", async (t) => {
  const tally = new Tally({ group: "orms", database: postgres(pool) });
  t.after(() => tally.close());
  const late = await tally.transaction(async (db, publish) => {
    await db.query("SAVEPOINT a; SELECT '; COMMIT'; DO $$ BEGIN NULL; END $$; ROLLBACK TO a -- ; END");
    return publish;
  });
  assert.throws(() => late("credits", 0), /its transaction has ended/);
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
      tally.transaction(async (_db, publish) => publish("credits", 0)),
      Unavailable,
    ),
  ]);
  await assert.rejects(call("Commit", lost), /ALREADY_ROLLED_BACK/);
});

// What must hold with each driver and ORM.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, type TestContext, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { inspect } from "node:util";
import type { Knex } from "knex";
import type { Pool, PoolClient } from "pg";
import {
  Decline,
  drizzleAdapter,
  type Message,
  mysql2Adapter,
  Postpone,
  pgAdapter,
  Reject,
  RetryLater,
  Tally,
} from "tallymq";
import { open, STACKS, VARIANTS } from "./stacks.js";
import { Starter } from "./starter.js";
import { DATABASE_URL, IS_POSTGRES, latch, Service, waitFor } from "./support.js";

const fail = () => Promise.reject(new Error("out of stock"));
/** After this failure, pg passes the connection on. */
const postpone = () => Promise.reject(new RetryLater("out of stock", 0));

/** Finds the caller's transaction at each use, as `@InjectTransaction()` does. */
function proxyOf(current: Pick<AsyncLocalStorage<object>, "getStore">): object {
  return new Proxy(
    {},
    {
      get(_, name) {
        const tx = current.getStore() as object;
        const member = Reflect.get(tx, name);
        return typeof member === "function" ? member.bind(tx) : member;
      },
    },
  );
}

test("a single connection is refused", async (t) => {
  const { sql } = await import("drizzle-orm");
  if (IS_POSTGRES) {
    const client = new (await import("pg")).Client(DATABASE_URL);
    const db = (await import("drizzle-orm/node-postgres")).drizzle(client);
    assert.throws(() => drizzleAdapter(db, sql), /needs Drizzle on a pool/);
    assert.throws(() => pgAdapter(client as never), /needs a pool/);
  } else {
    const connection = await (await import("mysql2/promise")).createConnection(DATABASE_URL);
    const withCallbacks = (await import("mysql2")).createPool(DATABASE_URL);
    t.after(() => Promise.all([connection.end(), withCallbacks.promise().end()]));
    const { drizzle } = await import("drizzle-orm/mysql2");
    assert.throws(() => drizzleAdapter(drizzle(connection), sql), /needs Drizzle on a pool/);
    assert.doesNotThrow(() => drizzleAdapter(drizzle(withCallbacks), sql));
    for (const wrong of [connection, withCallbacks]) assert.throws(() => mysql2Adapter(wrong as never), /needs a pool/);
  }
});

for (const stack of STACKS) {
  describe(stack, () => {
    test("a participant commits an action with its result, and rolls a declined one back", async (t) => {
      const service = await Service.start(t, stack);
      const starter = await Starter.start(t, service);
      const act = async ({ saga }: Message, tx: unknown) => {
        await service.write(tx, `${saga?.id} ${saga?.phase}`);
        if (saga?.id === "b") throw new Decline("geschlossen für immer");
        saga?.setResult({ seat: "ä?$1" });
      };
      service.tally.handle(service.topic, act, { sagaParticipant: true });
      const done = { outcome: "done", detail: { seat: "ä?$1" } };
      assert.deepEqual(await starter.ask("a", "action"), done);
      assert.deepEqual(await starter.ask("a", "action"), done);
      assert.deepEqual(await starter.ask("a", "compensation"), { outcome: "compensated", detail: null });
      assert.deepEqual(await starter.ask("b", "action"), { outcome: "declined", detail: "geschlossen für immer" });
      assert.deepEqual(await service.rows(), ["a action", "a compensation"]);
    });

    test("a handler marks its job as failed in the last attempt, after a savepoint's rollback", async (t) => {
      const service = await Service.start(t, stack, { mode: "test" });
      service.tally.handle(service.topic, async ({ lastAttempt }, tx) => {
        try {
          await service.savepoint(tx, async (inner) => {
            await service.write(inner, "half done");
            await service.publish(inner, "done");
            await service.sql("SELECT 1 FROM missing", inner);
          });
        } catch (error) {
          if (!lastAttempt) throw error;
          await service.write(tx, "failed");
          await service.publish(tx, "failed");
        }
      });
      const testing = service.tally.testing();
      await assert.rejects(testing.deliver(service.topic, "job"));
      await testing.deliver(service.topic, "job", { lastAttempt: true });
      assert.deepEqual(await service.rows(), ["failed"]);
      assert.deepEqual(
        (await testing.published()).map(({ payload }) => payload),
        ["failed"],
      );
    });

    test("a message shares the fate of a row at its place", async (t) => {
      const service = await Service.start(t, stack);
      const both = async (tx: unknown, label: string) => {
        await service.write(tx, label);
        await service.publish(tx, label);
      };
      await service.transaction((tx) => both(tx, "a"));
      await assert.rejects(service.transaction((tx) => both(tx, "rolled back").then(fail)));
      await service.transaction(async (tx) => {
        await service.sql("SAVEPOINT part", tx);
        await both(tx, "undone");
        await service.sql("ROLLBACK TO SAVEPOINT part", tx);
        await Promise.all([both(tx, "b"), both(tx, "c")]);
      });
      assert.deepEqual(await service.received(), ["a", "b", "c"]);
      assert.deepEqual(await service.rows(), ["a", "b", "c"]);
      assert.deepEqual(service.logs, []);
    });

    test("callers that share a proxy and wake in one tick publish in their own transactions", async (t) => {
      const service = await Service.start(t, stack);
      const current = new AsyncLocalStorage<object>();
      const proxy = proxyOf(current);
      const callers = ["declined", "a", "bad", "b"];
      const [allWaiting, wake] = latch();
      let waiting = 0;
      const serve = async (caller: string) => {
        await service.write(proxy, caller);
        if (++waiting === callers.length) wake();
        await allWaiting;
        if (caller === "bad") return assert.rejects(service.tally.publish(proxy, service.name, undefined));
        await Promise.all([service.publish(proxy, `${caller}1`), service.publish(proxy, `${caller}2`)]);
        if (caller === "declined") await fail();
      };
      await Promise.allSettled(
        callers.map((caller) => service.transaction((tx) => current.run(tx as object, serve, caller))),
      );
      assert.deepEqual(await service.rows(), ["a", "b"]);
      const byCaller = (await service.received()).sort((one, other) => one.charCodeAt(0) - other.charCodeAt(0));
      assert.deepEqual(byCaller, ["a1", "a2", "b1", "b2"]);
    });

    test("overlapping publishes keep the order of their calls", async (t) => {
      const service = await Service.start(t, stack, { mode: "test" });
      const labels = Array.from({ length: 30 }, (_, index) => `${index}`);
      await service.transaction(async (tx) => {
        const publishes: Promise<void>[] = [];
        for (const [index, label] of labels.entries()) {
          publishes.push(service.publish(tx, label));
          if (index % 3 === 2) await setImmediate();
          if (index % 5 === 4) await service.sql("SELECT 1", tx);
        }
        await Promise.all(publishes);
      });
      const published = await service.tally.testing().published();
      assert.deepEqual(
        published.map(({ payload }) => payload),
        labels,
      );
    });

    test("a pool is refused, and a caught failure of a publish commits nothing", async (t) => {
      const service = await Service.start(t, stack);
      await assert.rejects(service.publish(service.stack.pool, "pool"), /needs an open transaction/);
      const options = { service: service.name, database: service.stack.adapter, mode: "test" } as const;
      const unstarted = new Tally(options);
      const closed = new Tally(options);
      await closed.start();
      await closed.close();
      await assert.rejects(closed.publish(service.stack.pool, service.name, 1), /is closed/);
      const mistakes = [
        (tx: unknown) => assert.rejects(unstarted.publish(tx, service.name, 1), /has not started/),
        (tx: unknown) => assert.rejects(closed.publish(tx, service.name, 1), /is closed/),
        (tx: unknown) => assert.rejects(service.tally.publish(tx, "missing", 1), { code: "UNKNOWN_TOPIC" }),
        (tx: unknown) =>
          assert.rejects(service.tally.publish(tx, service.name, undefined), /cannot be written as JSON/),
      ];
      for (const mistake of mistakes) {
        let hasCaught = false;
        const transaction = service.transaction(async (tx) => {
          await service.write(tx, "before");
          await mistake(tx);
          hasCaught = true;
          await service.write(tx, "after");
        });
        await assert.rejects(transaction);
        assert(hasCaught);
      }
      assert.deepEqual(await service.received(), []);
      assert.deepEqual(await service.rows(), []);
    });

    test("a handler fails after a caught failure of a publish, unless a savepoint has undone it", async (t) => {
      const service = await Service.start(t, stack, { mode: "test" });
      const { tally } = service;
      const publishBadly = (tx: unknown) => tally.publish(tx, service.topic, "keyless");
      const mistakes: Record<string, [(tx: unknown) => Promise<unknown>, RegExp]> = {
        own: [publishBadly, /needs the option `key`/],
        pool: [() => service.publish(service.stack.pool, "a"), /needs an open transaction/],
        none: [() => service.publish(undefined, "a"), /must be your transaction/],
        released: [(tx) => service.savepoint(tx, (inner) => publishBadly(inner).catch(String)), /option `key`/],
      };
      for (const [name, [mistake, cause]] of Object.entries(mistakes)) {
        tally.handle(name, async (_, tx) => {
          await service.write(tx, name);
          await mistake(tx).catch(String);
          await service.publish(tx, name);
        });
        await assert.rejects(tally.testing().deliver(name, "a"), cause);
      }
      tally.handle("undone", async (_, tx) => {
        await assert.rejects(service.savepoint(tx, publishBadly));
        await service.write(tx, "undone");
      });
      await tally.testing().deliver("undone", "a");
      assert.deepEqual(await service.rows(), ["undone"]);
      assert.deepEqual(await tally.testing().published(), []);
    });

    test("a handler's publish that is not awaited commits with it", async (t) => {
      const service = await Service.start(t, stack, { mode: "test" });
      service.tally.handle(service.topic, (_, tx) => void service.publish(tx, "reply"));
      await service.tally.testing().deliver(service.topic, "a");
      assert.equal((await service.tally.testing().published()).length, 1);
    });

    test("a publish that a rollback overtakes is not sent", async (t) => {
      const service = await Service.start(t, stack);
      const late: Promise<unknown>[] = [];
      // The other branch fails after each number of the publish's statements.
      for (let statements = 0; statements < 7; statements++) {
        const transaction = service.transaction(async (tx) => {
          late.push(service.publish(tx, "first").catch(String), service.publish(tx, "second").catch(String));
          for (let count = 0; count < statements; count++) await service.sql("SELECT 1", tx);
          await postpone();
        });
        await assert.rejects(transaction);
        await service.transaction((tx) => service.write(tx, "next"));
      }
      await Promise.all(late);
      assert.deepEqual(await service.received(), []);
      assert.equal((await service.rows()).length, 7);
    });

    test("a publish that the rollback of a savepoint overtakes is not sent, and the transaction goes on", async (t) => {
      const service = await Service.start(t, stack);
      const wanted: string[] = [];
      const overtake = async (tx: unknown, place: string) => {
        // The other branch fails after each number of statements, by itself or in the database.
        for (let statements = 0; statements < 8; statements++) {
          const late: Promise<unknown>[] = [];
          const nested = service.savepoint(tx, async (inner) => {
            late.push(Promise.allSettled([service.publish(inner, "first"), service.publish(inner, "second")]));
            for (let count = 0; count < statements >> 1; count++) await service.sql("SELECT 1", inner);
            await (statements % 2 ? service.sql("SELECT missing", inner) : fail());
          });
          await assert.rejects(nested, /out of stock|missing/);
          wanted.push(`${place} ${statements}`);
          await Promise.all([...late, service.publish(tx, `${place} ${statements}`)]);
        }
      };
      await service.transaction((tx) => overtake(tx, "sender"));
      if (!["drizzle", "prisma8"].includes(stack)) return assert.deepEqual(await service.received(), wanted);
      // A handler goes on too, whether the database or the ORM refuses the late statement.
      const attempts: number[] = [];
      const received: string[] = [];
      service.tally.handle(service.topic, async ({ payload, attempt }, tx) => {
        if (payload === "sender 7") {
          attempts.push(attempt);
          await overtake(tx, "handler");
        }
        received.push(payload);
      });
      await waitFor("the last message", () => received.includes("handler 7") || attempts.length > 1);
      assert.deepEqual([received, attempts], [wanted, [1]]);
    });

    test("a handler's work applies once, through failures, duplicates and its own ROLLBACK", async (t) => {
      const service = await Service.start(t, stack);
      const labels = ["rejected", "duplicate", "escaped", "forwarded"];
      for (const label of labels) {
        const id = await service.tally.send(service.topic, label, { key: "k" });
        const row = `'${service.name}', '${id}', '${service.name}', 0, 0, 1`;
        if (label === "duplicate") await service.sql(`INSERT INTO tallymq_inbox VALUES (${row})`);
      }
      await service.received(async ({ payload }, tx) => {
        if (payload === "escaped") await service.sql("ROLLBACK", tx);
        await service.write(tx, payload);
        if (payload === "escaped") await fail();
        if (payload === "rejected") throw new Reject("no such account");
        if (payload === "forwarded") await service.publish(tx, "reply");
      });
      await waitFor("the reply", async () => (await service.rows()).includes("reply"));
      assert.deepEqual(await service.rows(), ["escaped", "forwarded", "reply"]);
      assert.equal(service.logs.length, 2);
      assert.match(service.logs.join(), /dead letter.*no such account.*dead letter.*has ended its transaction/);
    });

    test("a deadlock uses no attempt", async (t) => {
      const service = await Service.start(t, stack);
      const locks = `${service.name}_locks`;
      await service.sql(`CREATE TABLE ${locks} (id INTEGER PRIMARY KEY)`);
      await service.sql(`INSERT INTO ${locks} VALUES (1), (2)`);
      const attempts: number[] = [];
      const [bothLocked, open] = latch();
      service.tally.handle(service.topic, async ({ payload, attempt }, tx) => {
        if (IS_POSTGRES) await service.sql("SET LOCAL deadlock_timeout = 20", tx);
        await service.sql(`SELECT id FROM ${locks} WHERE id = ${payload} FOR UPDATE`, tx);
        if (attempts.push(attempt) === 2) open();
        await bothLocked;
        await service.sql(`SELECT id FROM ${locks} WHERE id <> ${payload} FOR UPDATE`, tx);
        await service.write(tx, payload);
      });
      for (const key of ["1", "2"]) await service.tally.send(service.topic, key, { key });
      await waitFor("both rows", async () => (await service.rows()).length === 2);
      assert.deepEqual([attempts.length > 2, Math.max(...attempts)], [true, 1]);
    });

    test("the relay's row has all parts of the message", async (t) => {
      const service = await Service.start(t, stack, { mode: "relay", nodes: ["127.0.0.1:1"], topics: [] });
      const options = { key: "韩'", tag: "t", headers: { a: "b" }, deliverAt: new Date(1_900_000_000_123) };
      await service.transaction((tx) => service.tally.publish(tx, service.topic, "梅", options));
      await assert.rejects(service.transaction((tx) => service.publish(tx, "rolled back").then(fail)));
      await assert.rejects(service.publish(service.stack.pool, "pool"), /needs an open transaction/);
      const [body, time] = IS_POSTGRES
        ? ["convert_from(body_bytes, 'UTF8')", "EXTRACT(EPOCH FROM deliver_at)"]
        : ["CONVERT(body_bytes USING utf8mb4)", "UNIX_TIMESTAMP(deliver_at)"];
      const all = `CONCAT_WS(' ', message_key, tag, headers, ${body}, ${time})`;
      const rows = await service.sql(`SELECT ${all} AS a FROM tallymq_messages WHERE topic = '${service.name}'`);
      const wanted = `韩' t {"content-type":"application/json","a":"b"} "梅" 1900000000.123000`;
      assert.deepEqual(
        rows.map(({ a }) => a),
        [wanted],
      );
    });
  });
}

// Nothing public in a transaction of Prisma 7 names its connection, and its driver adapter brings its own pg 8.
for (const stack of STACKS.filter((name) => IS_POSTGRES && name !== "prisma")) {
  test(`concurrent publishes through ${stack} give pg one query at a time`, async (t) => {
    const service = await Service.start(t, stack);
    const overlaps = await recordOverlaps(t);
    const labels = Array.from({ length: 40 }, (_, index) => `${index}`);
    await service.transaction(async (tx) => {
      const publishes: Promise<void>[] = [];
      // Some begin in one tick, and others while an earlier one sets its anchor or inserts its marker.
      for (const [index, label] of labels.entries()) {
        publishes.push(service.publish(tx, label));
        if (index % 4 === 3) await setImmediate();
        if (index % 8 === 7) await publishes[index - 7];
      }
      await Promise.all(publishes);
    });
    assert.deepEqual(overlaps, []);
    assert.deepEqual(await service.received(), labels);
  });
}

/** Returns a list that gets each query which a client of pg is given while it runs another. */
async function recordOverlaps(t: TestContext): Promise<unknown[]> {
  const { prototype } = (await import("pg")).Client;
  const { query } = prototype;
  const overlaps: unknown[] = [];
  t.mock.method(prototype, "query", function (this: { readyForQuery: boolean }, ...parameters: unknown[]) {
    if (!this.readyForQuery) overlaps.push(parameters[0]);
    return Reflect.apply(query, this, parameters);
  });
  return overlaps;
}

if (IS_POSTGRES) {
  for (const rollback of ["ROLLBACK TO SAVEPOINT part", "ROLLBACK AND CHAIN"]) {
    test(`${rollback} undoes the publishes that wait for the connection, and no later one`, async (t) => {
      const service = await Service.start(t);
      await service.transaction(async (tx) => {
        await service.sql("SAVEPOINT part", tx);
        const undone = ["running", "next", "behind it"].map((label) =>
          assert.rejects(service.publish(tx, label), /needs an open transaction/),
        );
        await service.sql(rollback, tx);
        await Promise.all([...undone, service.publish(tx, "later")]);
      });
      assert.deepEqual(await service.received(), ["later"]);
    });
  }

  test("the publishes of Knex's outer and nested transaction share their connection's queue", async (t) => {
    const service = await Service.start(t, "knex");
    const overlaps = await recordOverlaps(t);
    const publishAll = (tx: unknown, ...labels: string[]) =>
      Promise.all(labels.map((each) => service.publish(tx, each)));
    await service.transaction((tx) =>
      service.savepoint(tx, (inner) => Promise.all([publishAll(tx, "a", "b"), publishAll(inner, "c", "d", "e")])),
    );
    assert.deepEqual(overlaps, []);
    assert.deepEqual((await service.received()).sort(), ["a", "b", "c", "d", "e"]);
  });

  test("the publishes that a rollback leaves behind a proxy do not wait for the pool in their turn", async (t) => {
    const service = await Service.start(t, "driver", { mode: "test" }, 2);
    const pool = service.stack.pool as Pool;
    const current = new AsyncLocalStorage<{ target: object }>();
    const proxy = proxyOf({ getStore: () => current.getStore()?.target });
    const transact = async (work: () => Promise<unknown>) => {
      const client = await pool.connect();
      const store: { target: object } = { target: client };
      await client.query("BEGIN");
      const [result] = await Promise.allSettled([current.run(store, work)]);
      await client.query(result.status === "fulfilled" ? "COMMIT" : "ROLLBACK");
      store.target = pool;
      client.release();
    };
    const declined = () => Promise.all([...["1", "2", "3", "4"].map((each) => service.publish(proxy, each)), fail()]);
    const accepted = () => service.publish(proxy, "sent");
    const all = Promise.all([declined, declined, accepted, accepted].map(transact));
    let hasEnded = false;
    void all.then(() => {
      hasEnded = true;
    });
    await waitFor("all transactions", () => hasEnded);
    assert.equal((await service.tally.testing().published()).length, 2);
  });

  test("a publish through a proxy does not wait for a blocked one of another transaction", async (t) => {
    const service = await Service.start(t);
    const current = new AsyncLocalStorage<object>();
    const proxy = proxyOf(current);
    const publish = (tx: unknown, label: string) => current.run(tx as object, () => service.publish(proxy, label));
    const lock = (tx: unknown) => service.sql(`LOCK TABLE ${service.name}`, tx);
    await service.transaction(async (blocked) => {
      let waiting: Promise<unknown> | undefined;
      await service.transaction(async (holder) => {
        await lock(holder);
        waiting = Promise.all([lock(blocked), publish(blocked, "blocked")]);
        await publish(holder, "holder");
      });
      await waiting;
    });
    assert.deepEqual(await service.received(), ["holder", "blocked"]);
  });
}

for (const stack of ["drizzle", "knex", "sequelize", "typeorm"]) {
  test(`a dead letter's log has no values of a statement of ${stack}`, async (t) => {
    const service = await Service.start(t, stack);
    const strings = ["SELECT missing, ", ""];
    const statement = {
      text: strings.join(IS_POSTGRES ? "$1" : "?"),
      strings: Object.assign([...strings], { raw: strings }),
      values: ["top secret"],
    };
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received((_, tx) =>
      service.stack.adapter.query(tx, statement).catch((cause) => Promise.reject(new Reject("bad", { cause }))),
    );
    const logged = inspect([service.logs, service.logged], { depth: null });
    assert.match(logged, /Reject: bad.*column.*missing/s);
    assert.doesNotMatch(logged, /top secret/);
  });
}

for (const stack of IS_POSTGRES ? [...STACKS, ...VARIANTS] : STACKS) {
  test(`${stack} refuses the writes of a handler that outlives its transaction`, async (t) => {
    const service = await Service.create(t, stack, {}, 1);
    const [resumed, resume] = latch();
    const branches: Promise<void>[] = [];
    const keepWriting = async (tx: unknown) => {
      for (let count = 0; count < 20; count++) await service.write(tx, "during the rollback");
    };
    for (const isNested of service.stack.nest ? [false, true] : [false]) {
      const [begun, begin] = latch();
      const outlive = async (tx: unknown) => {
        branches.push(assert.rejects(keepWriting(tx)), assert.rejects(keepWriting(tx)));
        begin();
        await resumed;
        await service.write(tx, "in the next transaction");
      };
      const timedOut = service.transaction(async (tx) => {
        await service.write(tx, "before");
        branches.push(assert.rejects(isNested ? service.savepoint(tx, outlive) : outlive(tx)));
        await begun;
        await postpone();
      });
      // Inside a nested transaction, Prisma 8 gives the error as the cause of its own.
      await assert.rejects(timedOut, (error) => inspect(error).includes("out of stock"));
    }
    await service.transaction(async (tx) => {
      resume();
      await Promise.all(branches);
      await service.write(tx, "next");
    });
    assert.deepEqual(await service.rows(), ["next"]);
  });

  test(`${stack} stores or refuses each write that outlives a successful handler`, async (t) => {
    const service = await Service.start(t, stack, { mode: "test" }, 1);
    const [resumed, resume] = latch();
    let stored = 0;
    let branches: Promise<void>[] = [];
    const keepWriting = async (tx: unknown) => {
      for (; ; stored++) await service.write(tx, "in time");
    };
    service.tally.handle(service.topic, (_, tx) => {
      branches = [keepWriting(tx), resumed.then(() => keepWriting(tx))].map((branch) => assert.rejects(branch));
    });
    await service.tally.testing().deliver(service.topic, "a");
    // The connection's next transaction would take a late write with it.
    const next = service.transaction(async () => {
      resume();
      await Promise.all(branches);
      await fail();
    });
    await assert.rejects(next, /out of stock/);
    assert.equal((await service.rows()).length, stored);
  });

  test(`${stack} refuses a write after its connection was lost and replaced`, async (t) => {
    const service = await Service.create(t, stack, {}, 2);
    const [ended, end] = latch();
    const lost = service.transaction(async (tx) => {
      const id = await connectionId(service, tx);
      await service.sql(IS_POSTGRES ? `SELECT pg_terminate_backend(${id}, 60000)` : `KILL ${id}`);
      await Promise.allSettled([service.rows(), service.rows(), service.rows()]);
      await service.write(tx, "late").finally(end);
    });
    await assert.rejects(lost);
    await ended;
    assert.deepEqual(await service.rows(), []);
  });
}

for (const end of ["commit", "rollback"] as const) {
  test(`a handler's own ${end}() through knex makes a dead letter`, async (t) => {
    const service = await Service.start(t, "knex");
    await service.tally.send(service.topic, "a", { key: "k" });
    const runs = await service.received((_, trx) => (trx as Knex.Transaction)[end]());
    assert.deepEqual(runs, ["a"]);
    assert.match(service.logs.join(), /dead letter.*has ended its transaction/);
  });
}

async function connectionId(service: Service, tx: unknown): Promise<string> {
  const [row] = await service.sql(`SELECT ${IS_POSTGRES ? "pg_backend_pid()" : "CONNECTION_ID()"} AS id`, tx);
  return String(row?.id);
}

for (const stack of ["driver", "drizzle"]) {
  test(`RetryLater and Postpone cost ${stack} no connection`, async (t) => {
    const service = await Service.start(t, stack, {}, 1);
    const ids = new Set<string>();
    await service.tally.send(service.topic, "a", { key: "k" });
    const delays = [new RetryLater("not yet", 0), new Postpone(0)];
    await service.received(async (_, tx) => {
      ids.add(await connectionId(service, tx));
      if (delays.length > 0) throw delays.pop();
    });
    assert.equal(ids.size, 1);
  });
}

test("a session's lock, temporary table or prepared statement does not outlive RetryLater", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test" }, 1);
  const other = await Service.create(t);
  service.tally.handle(service.topic, ({ payload }, tx) => service.sql(payload, tx).then(postpone));
  const leaveBehind = (text: string) =>
    assert.rejects(service.tally.testing().deliver(service.topic, text), RetryLater);
  const tryLock = `SELECT ${IS_POSTGRES ? "pg_try_advisory_lock(7)" : "GET_LOCK('job', 0)"} AS granted`;
  await leaveBehind(tryLock);
  await waitFor("the lock", async () => (await other.sql(tryLock))[0]?.granted);
  // The second one would find its name taken.
  const create = IS_POSTGRES ? "PREPARE job AS SELECT 1" : "CREATE TEMPORARY TABLE job (id INT)";
  await leaveBehind(create);
  await leaveBehind(create);
});

test("a handler's error ends the driver's session, with the locks and settings that it has left", async (t) => {
  const service = await Service.start(t, "driver", {}, 1);
  const ids = new Set<string>();
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(async ({ attempt }, tx) => {
    ids.add(await connectionId(service, tx));
    if (attempt === 1) await fail();
  });
  assert.equal(ids.size, 2);
});

test("a failed transaction does not wait for its blocked statement, which never commits", async (t) => {
  const service = await Service.create(t);
  const rename = (tx: unknown, label: string) => service.sql(`UPDATE ${service.name} SET label = '${label}'`, tx);
  await service.write(service.stack.pool, "first");
  await service.transaction(async (blocker) => {
    await rename(blocker, "blocker");
    await assert.rejects(
      service.transaction((tx) => Promise.all([rename(tx, "late"), postpone()])),
      /out of stock/,
    );
  });
  assert.deepEqual(await service.sql(`SELECT label FROM ${service.name} FOR UPDATE`), [{ label: "blocker" }]);
});

test("a pool's size may be text", async () => {
  for (const name of IS_POSTGRES ? ["driver", "drizzle", "typeorm"] : ["driver", "typeorm"]) {
    const stack = await open(name, DATABASE_URL, "20" as never);
    await stack.close();
    assert.equal(stack.adapter.poolSize, 20);
  }
});

test("concurrent publishes may use two objects of one transaction", async (t) => {
  const service = await Service.start(t);
  await service.transaction((tx) =>
    Promise.all([service.publish(tx, "a"), service.publish(new Proxy(tx as object, {}), "b")]),
  );
  assert.deepEqual(await service.received(), ["a", "b"]);
});

if (IS_POSTGRES) {
  test("a subclass of pg's client reaches its private fields, and its late write does not commit", async (t) => {
    const service = await Service.create(t);
    const { Client, Pool } = await import("pg");
    class TenantClient extends Client {
      #label = "";
      set label(label: string) {
        this.#label = label;
      }
      async write(after?: Promise<void>) {
        await after;
        await this.query(`INSERT INTO ${service.name} VALUES ($1)`, [this.#label]);
      }
    }
    const pool = new Pool({ connectionString: DATABASE_URL, Client: TenantClient, max: 1 });
    t.after(() => pool.end());
    const transact = (work: (tx: TenantClient) => Promise<void>) => pgAdapter(pool).transaction(work as never);
    const [resumed, resume] = latch();
    let late = Promise.resolve();
    await transact((tx) => Object.assign(tx, { label: "a" }).write());
    const failed = transact((tx) => {
      late = tx.write(resumed);
      return postpone();
    });
    await assert.rejects(failed, RetryLater);
    resume();
    await assert.rejects(late);
    assert.deepEqual(await service.rows(), ["a"]);
  });

  test("a statement that fails just before the COMMIT is not taken for a success", async (t) => {
    const service = await Service.create(t);
    const transaction = service.transaction(async (tx) => void service.sql("SELECT missing", tx).catch(String));
    await assert.rejects(transaction, /Nothing has committed/);
  });

  test("a bare connection is the pool's own, and is closed after RetryLater", async (t) => {
    const known = new WeakSet<object>();
    const pool = new (await import("pg")).Pool({ connectionString: DATABASE_URL });
    t.after(() => pool.end());
    pool.on("connect", (client) => known.add(client));
    let given: PoolClient | undefined;
    const failed = pgAdapter(pool, { bareConnection: true }).transaction((tx) => {
      given = tx;
      return postpone();
    });
    await assert.rejects(failed, RetryLater);
    assert(given && known.has(given));
    await assert.rejects(given.query("SELECT 1"));
  });

  test("Drizzle's builders work in a handler, and fail after it has failed", async (t) => {
    const service = await Service.create(t);
    const { inArray, sql } = await import("drizzle-orm");
    const { pgTable, text, union } = await import("drizzle-orm/pg-core");
    const labels = pgTable(service.name, { label: text() });
    const db = (await import("drizzle-orm/node-postgres")).drizzle(DATABASE_URL, { schema: { labels } });
    t.after(() => db.$client.end());
    let late: (() => PromiseLike<unknown>)[] = [];
    const failed = drizzleAdapter(db, sql).transaction(async (tx) => {
      const rows = await tx.transaction((nested) => nested.insert(labels).values({ label: "a" }).returning());
      const all = () => tx.select().from(labels);
      const named = tx.$with("named").as(all());
      assert.deepEqual(rows, [{ label: "a" }]);
      assert.deepEqual(await tx.query.labels.findMany(), rows);
      assert.deepEqual(await union(all(), all()), rows);
      assert.deepEqual(await tx.select().from(all().as("nested")), rows);
      assert.deepEqual(await tx.with(named).select().from(named).where(inArray(named.label, all())), rows);
      const built = tx.insert(labels).values(rows);
      const prepared = built.prepare("late");
      late = [
        () => built,
        () => prepared.execute(),
        () => tx.update(labels).set({ label: "b" }).execute(),
        () => tx.with(named).delete(labels),
        () => tx.transaction(fail),
      ];
      await fail();
    });
    await assert.rejects(failed, /out of stock/);
    for (const write of late) await assert.rejects(async () => write(), /has already ended/);
  });
}

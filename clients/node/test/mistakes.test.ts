// A handler's mistakes that would otherwise be acknowledged in silence.
import assert from "node:assert/strict";
import { PassThrough, Readable } from "node:stream";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import { of } from "rxjs";
import { type Handler, noDatabase, Reject } from "tallymq";
import { open } from "./stacks.js";
import { Starter } from "./starter.js";
import { DATABASE_URL, IS_POSTGRES, latch, Service, waitFor } from "./support.js";

async function* credit() {}

test("a handler fails if it returns work that has not run", async (t) => {
  const { tally, stack } = await Service.start(t, "kysely", { mode: "test" });
  const typeorm = (await Service.create(t, "typeorm")).stack.pool as import("typeorm").EntityManager;
  const kysely = stack.pool as import("kysely").Kysely<{ account: { id: string } }>;
  const results: [() => unknown, RegExp][] = [
    [() => of(1), /an Observable.*lastValueFrom/],
    [credit, /a generator/],
    [() => credit, /a function/],
    [() => Readable.from([]), /an unfinished stream/],
    [() => new PassThrough().pipe(new PassThrough()).resume(), /an unfinished stream/],
    [() => kysely.deleteFrom("account"), /a query builder/],
    [() => [null, kysely.deleteFrom("account")], /a query builder/],
    [() => typeorm.createQueryBuilder().delete(), /a query builder/],
    [() => [null, setImmediate().then(() => assert.fail("no account"))], /no account/],
  ];
  for (const [place, [handler, cause]] of results.entries()) {
    tally.handle(`topic${place}`, handler);
    await assert.rejects(tally.testing().deliver(`topic${place}`, "a"), cause);
  }
});

test("a handler commits if its result only resembles such work, or is a list of promises", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test" });
  // As a logger of winston, which its methods return.
  const logger = new PassThrough();
  logger.pipe(new PassThrough());
  const finished = Readable.from([]);
  await finished.toArray();
  const handlers: Handler<unknown>[] = [
    () => ({ subscribe() {}, execute() {} }),
    () => logger,
    () => finished,
    (_, tx) => ["a", "b"].map((label) => setTimeout(20).then(() => service.write(tx, label))),
  ];
  for (const [place, handler] of handlers.entries()) {
    service.tally.handle(`topic${place}`, handler);
    await service.tally.testing().deliver(`topic${place}`, "a");
  }
  assert.deepEqual(await service.rows(), ["a", "b"]);
});

test("`send` is refused inside a handler's transaction, unless it is immediate", async (t) => {
  const { tally } = await Service.start(t, "driver", { mode: "test" });
  const mailer = (await Service.start(t, "driver", { mode: "test", database: noDatabase })).tally;
  const [resumed, resume] = latch();
  let later: Promise<unknown> | undefined;
  tally.handle("plain", () => tally.send("mails", "plain").catch(() => {}));
  tally.handle("right", async () => {
    await tally.send("mails", "immediate", { immediate: true });
    later = resumed.then(() => tally.send("mails", "later"));
  });
  mailer.handle("right", () => mailer.send("mails", "without a database"));
  await assert.rejects(tally.testing().deliver("plain", "a"), /`publish\(tx.*`immediate: true`/);
  await tally.testing().deliver("right", "a");
  await mailer.testing().deliver("right", "a");
  resume();
  await later;
  const payloads = (await tally.testing().published()).map(({ payload }) => payload);
  assert.deepEqual(payloads, ["immediate", "later"]);
});

test("a dead letter names the errors inside an AggregateError, without a statement's values", async (t) => {
  const service = await Service.start(t);
  const query = Object.assign(new Error("Failed query: top secret", { cause: new Error("no account") }), {
    params: [],
  });
  const group = new AggregateError([new Error("no rate"), new AggregateError([query])], "All have failed");
  group.errors.push(group);
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(({ attempt }) => Promise.reject(attempt === 1 ? group : new Reject("enough")));
  assert.match(service.logs.join(), /All have failed: no rate; no account/);
  assert.doesNotMatch(inspect([service.logs, service.logged], { depth: null }), /top secret/);
});

test("a saga's command does not run a handler that is no participant, but an observer sees it", async (t) => {
  const service = await Service.start(t);
  const observer = await Service.start(t, "driver", { database: noDatabase });
  const starter = await Starter.start(t, service);
  const calls: string[] = [];
  service.tally.handle(service.topic, () => calls.push("handler"));
  observer.tally.handle(service.topic, () => calls.push("observer"));
  await starter.send("a", "action", `${service.name}.replies`);
  await waitFor("the failure", () => /attempt 1.*no participant.*sagaParticipant/.test(service.logs.join()));
  await waitFor("the observer", () => calls.length > 0);
  assert.deepEqual(calls, ["observer"]);
  assert.deepEqual(observer.logs, []);
});

test("the test mode refuses such a command too", async (t) => {
  const { tally, topic } = await Service.start(t, "driver", { mode: "test" });
  tally.handle(topic, () => {});
  const saga = { id: "1", name: "order", phase: "action", results: [] } as const;
  await assert.rejects(tally.testing().deliver(topic, "a", { saga }), /no participant/);
});

test("a markers' table without its primary key is refused", async (t) => {
  const admin = await Service.create(t);
  await admin.sql(`CREATE DATABASE ${admin.name}`);
  const stack = await open("driver", DATABASE_URL.replace(/\/\w+(\?|$)/, `/${admin.name}$1`));
  const service = await Service.create(t, "driver", { database: stack.adapter });
  t.after(() => stack.close());
  const drop = IS_POSTGRES ? "DROP CONSTRAINT tallymq_txn_pkey" : "DROP PRIMARY KEY";
  await service.sql(`ALTER TABLE tallymq_txn ${drop}, ADD PRIMARY KEY (txn_id, created_ms)`, stack.pool);
  if (!IS_POSTGRES) return assert.rejects(service.tally.start(), /tallymq_txn lacks its primary key/);
  await service.tally.start();
  await assert.rejects(stack.adapter.transaction((tx) => service.publish(tx, "a").then(() => assert.fail())));
  await waitFor("the fence's refusal", () => /primary key/.test(service.tally.health().problems.join()));
  await service.sql("ALTER TABLE tallymq_txn ADD UNIQUE (txn_id)", stack.pool);
});

// What does not depend on the driver or ORM, and is not part of the conformance suite.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { test } from "node:test";
import {
  type Adapter,
  Decline,
  type Message,
  noDatabase,
  Postpone,
  Reject,
  RetryLater,
  Tally,
  type TallyOptions,
  type Topic,
} from "tallymq";
import { proxy } from "./proxy.js";
import { open } from "./stacks.js";
import { Starter } from "./starter.js";
import { DATABASE_URL, IS_POSTGRES, latch, NODES, Service, waitFor } from "./support.js";

const NOWHERE = "127.0.0.1:1";

test("a wrong setting is named", async (t) => {
  const { tally, stack, topic, name } = await Service.create(t);
  const mistakes: [object, RegExp][] = [
    [{ service: "a b" }, /`service` must be/],
    [{ database: stack.pool }, /must be an adapter/],
    [{ nodes: NOWHERE }, /`nodes` must be a list/],
    [{ nodes: [`tally://${NOWHERE}`] }, /`nodes` must be a list/],
    [{ mode: "outbox" }, /`mode` must be/],
    [{ timeoutMs: "5" }, /`timeoutMs` must be an integer/],
    [{ topics: [name] }, /must be an object/],
    [{ node: NOWHERE }, /no option `node`/],
    [{ tls: { ca: "certs/ca.pem" } }, /not its path/],
    [{ token: "two\nlines" }, /^TallyError: `token` must be one line of printable ASCII.$/],
    [{ tls: { caFile: "missing.pem" } }, /`tls` is wrong.*missing.pem/],
    [{ tls: { keyFile: "-----BEGIN PRIVATE KEY-----" } }, /must be a path/],
    [{ tokenFile: "missing" }, /`tokenFile` is unusable.*missing/],
    [{ token: "a", nodes: [NOWHERE, "mq.invalid:7070"] }, /only over TLS or loopback.*mq.invalid/],
    [{ tokenFile: "a", nodes: ["127.0.0.1.invalid:7070"] }, /only over TLS or loopback/],
    [{ token: "a", tokenFile: "b" }, /either `token` or `tokenFile`/],
    [{ database: undefined }, /passes `noDatabase`/],
    [{ failFast: "false" }, /`failFast` must be true or false/],
    [{ topics: [{ name, format: "xml" }] }, /`format` must be/],
    [{ nodes: [NOWHERE], timeoutMs: 100 }, /127.0.0.1:1 did not answer/],
    [{ topics: [topic, { name }] }, /another order/],
  ];
  for (const [mistake, cause] of mistakes) {
    const options = { service: name, nodes: NODES, database: stack.adapter, ...mistake } as TallyOptions<unknown>;
    await assert.rejects(async () => new Tally(options).start(), cause);
  }
  const right = [
    { token: "a", nodes: ["localhost:1", "127.1.2.3:1", "[::1]:1"] },
    { token: "a", nodes: ["mq.invalid:7070"], tls: true },
  ];
  for (const options of right)
    assert.doesNotThrow(() => new Tally({ service: name, database: noDatabase, ...options }));
  await assert.rejects(tally.send(topic, "early"), /has not started/);
  assert.throws(() => tally.handle(topic, () => {}, { concurrency: 0 }), /`concurrency` must be/);
  const mailer = new Tally({ service: name, database: noDatabase });
  assert.throws(() => mailer.handle(topic, () => {}, { sagaParticipant: true }), /needs a database/);
  assert.throws(() => new Postpone("5s" as never), /delay of Postpone must be/);
  tally.handle("missing", () => {});
  assert.throws(() => tally.handle("missing", () => {}), /has a handler for missing/);
  await assert.rejects(tally.start(), { code: "UNKNOWN_TOPIC" });
  assert.equal(tally.health().healthy, false);
  const undeclared = new Tally({ service: name, nodes: NODES, database: stack.adapter });
  t.after(() => undeclared.close());
  undeclared.handle({ name, order: "none" }, () => {});
  await assert.rejects(undeclared.start(), /another order/);
});

test("a token without TLS does not pass through a proxy", async (t) => {
  const { grpc_proxy: before } = process.env;
  t.after(() => {
    if (before === undefined) delete process.env.grpc_proxy;
    else process.env.grpc_proxy = before;
  });
  const server = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  process.env.grpc_proxy = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const link = await proxy(t);
  const tally = new Tally({ service: "shop", nodes: [link.address], database: noDatabase, token: "a:b" });
  t.after(() => tally.close());
  // The node itself answers, whether it checks tokens or not.
  await tally.start().catch((error) => assert.equal(error.code, "UNAUTHENTICATED"));
});

test("missing tables stop the start, migrations run at once, and another database is refused", async (t) => {
  const service = await Service.start(t);
  await service.sql(`CREATE DATABASE ${service.name}`);
  const other = await open("driver", DATABASE_URL.replace(/\/\w+(\?|$)/, `/${service.name}$1`));
  const tally = new Tally({ service: `${service.name}-other`, nodes: NODES, database: other.adapter });
  t.after(() => tally.close().then(other.close));
  await assert.rejects(tally.start(), /table of TallyMQ is missing/);
  await Promise.all([tally.migrate(), tally.migrate(), tally.migrate()]);
  await tally.start();
  await assert.rejects(
    other.adapter.transaction((tx) => service.publish(tx, "elsewhere")),
    /but checks look in/,
  );
  await service.sql("DROP TABLE tallymq_barrier", other.pool);
  const participant = new Tally({ service: `${service.name}-other`, nodes: NODES, database: other.adapter });
  participant.handle(service.topic, () => {}, { sagaParticipant: true });
  await assert.rejects(participant.start(), /table of TallyMQ is missing.*tallymq_barrier/);
});

test("the start waits for another client that holds the server's row", async (t) => {
  const service = await Service.start(t);
  const { adapter } = service.stack;
  const [timedOut, noteTimeout] = latch();
  const database: Adapter<unknown> = {
    ...adapter,
    query(tx, statement) {
      const result = adapter.query(tx, statement);
      result.catch(noteTimeout);
      return result;
    },
  };
  const tally = new Tally({ service: service.name, nodes: NODES, database });
  let started = Promise.resolve();
  await service.transaction(async (tx) => {
    await service.sql("SELECT 1 FROM tallymq_relay FOR UPDATE", tx);
    started = tally.start();
    await timedOut;
  });
  await assert.doesNotReject(started.finally(() => tally.close()));
});

test("payloads are typed and validated, and other bodies are bytes", async (t) => {
  const service = await Service.start(t, "driver", { nodes: [NOWHERE, ...NODES, NOWHERE] });
  const { tally, name } = service;
  const parse = (json: unknown) => (typeof json === "number" ? json : assert.fail(`no number: ${json}`));
  const numbers: Topic<number> = { name, parse };
  const parsed: Message<number>[] = [];
  const bodies: string[] = [];
  tally.handle(numbers, (message) => parsed.push(message));
  tally.handle(name, ({ body }) => bodies.push(body.toString()), { group: `${name}-raw` });
  // @ts-expect-error: the topic carries numbers.
  await tally.send(numbers, "one", { key: "invalid" });
  await tally.send(numbers, Buffer.from("secret"), { key: "not JSON" });
  const id = await tally.send(numbers, 3, { key: "k", tag: "t", headers: { a: "b" } });
  await waitFor("both groups", () => parsed.length === 1 && bodies.length === 3);
  const { signal, ...fields } = parsed[0] as Message<number>;
  const headers = { a: "b", "content-type": "application/json" };
  const body = Buffer.from("3");
  assert.deepEqual(fields, {
    id,
    topic: name,
    key: "k",
    tag: "t",
    headers,
    body,
    payload: 3,
    attempt: 1,
    lastAttempt: false,
  });
  assert.equal(signal.aborted, false);
  assert.deepEqual(bodies.sort(), ['"one"', "3", "secret"]);
  for (const failure of [/has failed .* `parse` has thrown AssertionError/, /has failed .* body is not JSON/])
    await waitFor("a failed attempt", () => service.logs.some((line) => failure.test(line)));
  assert.doesNotMatch(service.logs.join(), /no number|secret/);
  await assert.rejects(tally.send(name, Promise.resolve(1)), /is a promise/);
  await assert.rejects(tally.send(name, 1, { key: 1 as never }), /must be a string/);
});

test("RetryLater and a caught failure of a publish each use an attempt", async (t) => {
  const service = await Service.start(t);
  await service.tally.send(service.topic, "a", { key: "k" });
  await service.received(async ({ attempt }, tx) => {
    await service.write(tx, `attempt ${attempt}`);
    if (attempt === 1) throw new RetryLater("not yet", 20);
    if (attempt === 2) await service.tally.publish(tx, "missing", 1).catch(String);
  });
  assert.deepEqual(await service.rows(), ["attempt 3"]);
  assert.match(service.logs.join(), /^[^,]*, attempt 2: .*UNKNOWN_TOPIC/);
  assert.match(String((service.logged[0] as Error).stack), /UNKNOWN_TOPIC.*\n +at /s);
});

test("an outage of the broker shows in the health state, and uses no attempt", async (t) => {
  const link = await proxy(t);
  const sender = await Service.start(t);
  await sender.tally.send(sender.topic, "a", { key: "k" });
  const service = await Service.create(t, "driver", { nodes: [link.address], timeoutMs: 3_000, topics: [] });
  // On a busy machine, the short timeout can also fail the start.
  await waitFor("the start", () =>
    service.tally.start().then(
      () => true,
      (error) => assert(error.retryable, error),
    ),
  );
  const attempts: number[] = [];
  service.tally.handle(sender.topic, async ({ attempt }, tx) => {
    if (attempts.push(attempt) > 1) return;
    link.setUp(false);
    try {
      await service.tally.publish(tx, sender.topic, "lost", { key: "k" });
    } finally {
      await waitFor("a problem", () => /did not answer/.test(service.tally.health().problems.join()));
      link.setUp(true);
    }
  });
  await waitFor("the second run", () => attempts.length > 1);
  assert.equal(Math.max(...attempts), 1);
  await waitFor("health", () => service.tally.health().healthy);
});

test("an open transaction gets no fence, which would wait with a second connection", async (t) => {
  const service = await Service.create(t);
  const { adapter } = service.stack;
  const statements: string[] = [];
  const database: Adapter<unknown> = {
    ...adapter,
    query: (tx, statement) => {
      statements.push(statement.text);
      return adapter.query(tx, statement);
    },
  };
  const tally = new Tally({ service: service.name, nodes: NODES, database, topics: [service.topic] });
  await tally.start();
  await service.transaction(async (tx) => {
    await tally.publish(tx, service.topic, "slow", { key: "k" });
    statements.length = 0;
    await waitFor("several looks", () => statements.length > 12);
    assert.deepEqual(
      statements.filter((text) => !/^\s*SELECT/.test(text)),
      [],
    );
  });
  await tally.close();
  await service.tally.start();
  assert.deepEqual(await service.received(), ["slow"]);
});

test("markers are deleted while their neighbours belong to an open transaction", async (t) => {
  const service = await Service.start(t);
  const publishMany = (tx: unknown, key: string) =>
    Promise.all(Array.from({ length: 20 }, () => service.tally.publish(tx, service.topic, "a", { key })));
  const markers = async () => (await service.sql("SELECT 1 FROM tallymq_txn WHERE state = 1")).length;
  const before = await markers();
  await service.transaction(async (open) => {
    await publishMany(open, "open");
    await service.transaction((tx) => publishMany(tx, "committed"));
    await waitFor("the deletion", async () => (await markers()) <= before);
  });
});

test("a shutdown gives back the message of a stuck handler, which can no longer commit", async (t) => {
  const stuck = await Service.start(t);
  const [resumed, resume] = latch();
  let signal: AbortSignal | undefined;
  stuck.tally.handle(
    stuck.topic,
    async (message, tx) => {
      await stuck.write(tx, "stuck");
      signal = message.signal;
      await resumed;
    },
    { leaseMs: 3_600_000 },
  );
  await stuck.tally.send(stuck.topic, "a", { key: "k" });
  await waitFor("the handler", () => signal);
  await stuck.tally.close(0);
  assert.equal(signal?.aborted, true);
  await assert.rejects(stuck.tally.send(stuck.topic, "late"), /is closed/);
  resume();
  const next = await Service.start(t, "driver", { service: stuck.name });
  next.tally.handle(stuck.topic, ({ attempt }, tx) => stuck.write(tx, `attempt ${attempt}`));
  await waitFor("the row", async () => (await stuck.rows()).length > 0);
  assert.deepEqual(await stuck.rows(), ["attempt 1"]);
});

test("a shutdown waits for a start that is under way, within its timeout", async (t) => {
  const { name, stack } = await Service.create(t);
  const [resumed, resume] = latch();
  const database: Adapter<unknown> = {
    ...stack.adapter,
    query: (tx, statement) => resumed.then(() => stack.adapter.query(tx, statement)),
  };
  const events: string[] = [];
  const interrupt = (label: string, timeoutMs: number) => {
    const tally = new Tally({ service: name, nodes: NODES, database });
    const failed = assert.rejects(tally.start(), /is closed/);
    return { failed, closed: tally.close(timeoutMs).then(() => events.push(label)) };
  };
  const patient = interrupt("patient", 600_000);
  const hasty = interrupt("hasty", 20);
  await hasty.closed;
  events.push("resumed");
  resume();
  await Promise.all([patient.failed, patient.closed, hasty.failed]);
  assert.deepEqual(events, ["hasty", "resumed", "patient"]);
});

test("the test mode shows what has committed, and runs handlers in transactions", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test", nodes: [NOWHERE] });
  const { tally, topic } = service;
  const payloads = async () => (await tally.testing().published()).map(({ payload }) => payload);
  await assert.rejects(tally.testing().deliver(topic, "early"), /has no handler/);
  tally.handle(topic, async ({ payload }, tx) => {
    await service.write(tx, payload);
    await service.publish(tx, `${payload} reply`);
    if (payload === "bad") throw new RangeError();
  });
  await tally.send(topic, "plain", { key: "k" });
  await assert.rejects(tally.send({ name: "undeclared", order: "key" }, "keyless"), { code: "KEY_MISSING" });
  await assert.rejects(
    service.transaction((tx) => tally.publish(tx, topic.name, "keyless")),
    { code: "KEY_MISSING" },
  );
  await tally.testing().deliver(topic, "good");
  await assert.rejects(tally.testing().deliver(topic, "bad"), RangeError);
  await assert.rejects(service.publish(service.stack.pool, "pool"), /needs an open transaction/);
  assert.deepEqual([await payloads(), await service.rows()], [["plain", "good reply"], ["good"]]);
  tally.testing().clear();
  assert.deepEqual(await payloads(), []);
});

test("a participant reports the commands that it must give up", async (t) => {
  const service = await Service.start(t);
  const { tally, name } = service;
  const starter = await Starter.start(t, service);
  const calls: unknown[] = [];
  const obey = ({ saga, payload }: Message) => {
    calls.push(saga?.phase ?? payload);
    if (saga?.phase === "compensation") throw new Decline("too late");
  };
  tally.handle(name, obey, { sagaParticipant: true });
  const headersFor = (group: string) => ({ "tallymq-saga-group": group, "tallymq-saga-topic": name });
  await tally.send(name, "malformed", { key: "k", headers: headersFor(name) });
  await tally.send(name, "a copy", { key: "k", headers: { ...headersFor(name), "tallymq-saga-topic": "other" } });
  await starter.ask("a", "action");
  assert.match(service.logs.join(), /dead letter.*malformed/);
  assert.deepEqual(await starter.ask("a", "compensation"), { outcome: "failed", detail: "too late" });
  assert.match(JSON.stringify(await starter.ask("b", "confirmation")), /"failed".*barrier missing/);

  const watermarkId = `pruned-${createHash("sha256").update(name).digest("hex").slice(0, 32)}`;
  await service.sql(`INSERT INTO tallymq_barrier (step_id, state) VALUES ('${watermarkId}', 'ffffffffffff')`);
  assert.match(JSON.stringify(await starter.ask("c", "action")), /"failed".*barrier pruned/);
  assert.match(JSON.stringify(await starter.ask("c", "compensation")), /"failed".*barrier pruned/);
  assert.deepEqual(await starter.ask("a", "confirmation"), { outcome: "confirmed", detail: null });
  assert.deepEqual(calls, ["a copy", "action", "compensation", "confirmation"]);
});

test("an action whose reply is refused is rolled back, and uses an attempt", async (t) => {
  const service = await Service.start(t);
  const starter = await Starter.start(t, service);
  const act = (_: Message, tx: unknown) => service.write(tx, "a");
  service.tally.handle(service.topic, act, { sagaParticipant: true });
  await starter.send("a", "action", "missing.replies");
  await waitFor("the failure", () => /attempt 1: .*UNKNOWN_TOPIC/.test(service.logs.join()));
  assert.deepEqual(await service.rows(), []);
});

test("what an action returns, such as its driver's rows, is not its result", async (t) => {
  const service = await Service.start(t);
  const starter = await Starter.start(t, service);
  const act = (_: Message, tx: unknown) => service.sql("SELECT REPEAT('a', 2000)", tx);
  service.tally.handle(service.topic, act, { sagaParticipant: true });
  assert.deepEqual(await starter.ask("a", "action"), { outcome: "done", detail: null });
});

test("an action that ends its transaction is reported as failed, since its work may have committed", async (t) => {
  const service = await Service.start(t);
  const starter = await Starter.start(t, service);
  const act = async ({ payload }: Message<string>, tx: unknown) => {
    await service.sql(payload === "a" ? "ROLLBACK" : "COMMIT", tx);
    await service.write(tx, payload);
  };
  service.tally.handle(service.topic, act, { sagaParticipant: true });
  assert.equal((await starter.ask("a", "action"))?.outcome, "failed");
  assert.equal((await starter.ask("b", "action"))?.outcome, "failed");
});

test("a returned verdict or error counts as thrown", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test" });
  for (const verdict of [
    new Decline("closed"),
    new Postpone(1_000),
    new Reject("no"),
    new RetryLater("no", 1),
    new Error(),
  ]) {
    service.tally.handle(verdict.name, (_, tx) => service.write(tx, "a").then(() => verdict));
    await assert.rejects(service.tally.testing().deliver(verdict.name, "a"), verdict);
  }
  assert.deepEqual(await service.rows(), []);
});

test("an action whose result is too large is rolled back", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test" });
  // Each of these letters takes six bytes.
  const act = ({ saga }: Message, tx: unknown) => service.write(tx, "a").then(() => saga?.setResult("ä".repeat(171)));
  service.tally.handle(service.topic, act, { sagaParticipant: true });
  const saga = { id: "1", name: "order", phase: "action", results: [] } as const;
  await assert.rejects(service.tally.testing().deliver(service.topic, "a", { saga }), /has 1028 bytes/);
  assert.deepEqual(await service.rows(), []);
});

test("a publish that fails after the rollback of its savepoint leaves the transaction alone", async (t) => {
  const service = await Service.start(t);
  await service.transaction(async (tx) => {
    await service.sql("SAVEPOINT part", tx);
    const refused = assert.rejects(service.tally.publish(tx, "missing", 1), /UNKNOWN_TOPIC|needs an open transaction/);
    await service.sql("ROLLBACK TO SAVEPOINT part", tx);
    await refused;
    await service.write(tx, "outer");
  });
  assert.deepEqual(await service.rows(), ["outer"]);
});

if (IS_POSTGRES) {
  test("concurrent publishes through two objects of one transaction are sent, and leave no anchor", async (t) => {
    const service = await Service.start(t);
    await service.transaction(async (tx) => {
      const proxy = new Proxy(tx as object, {});
      await Promise.all([service.publish(tx, "a"), service.publish(proxy, "b"), service.publish(tx, "c")]);
      assert.deepEqual(await service.sql("SELECT current_setting('tallymq.anchors') AS ids", tx), [{ ids: "" }]);
    });
    assert.deepEqual((await service.received()).sort(), ["a", "b", "c"]);
  });

  test("a hidden horizon is not taken for none", async (t) => {
    const service = await Service.create(t);
    await service.sql(`CREATE ROLE ${service.name} LOGIN IN ROLE pg_read_all_data, pg_write_all_data`);
    const clerk = await open("driver", DATABASE_URL.replace("bank@", `${service.name}@`));
    const tally = new Tally({ service: service.name, nodes: NODES, database: clerk.adapter, topics: [service.topic] });
    t.after(() => tally.close().then(clerk.close));
    tally.handle(service.topic, () => {});
    await service.sql("ALTER TABLE tallymq_pruned ENABLE ROW LEVEL SECURITY");
    await assert.rejects(tally.start(), /Row-level security may hide/);
    await service.sql("ALTER TABLE tallymq_pruned DISABLE ROW LEVEL SECURITY");
    await tally.migrate();
    await tally.start();
  });
} else {
  test("a caught failure of a publish's first write commits nothing", async (t) => {
    const service = await Service.start(t);
    await service.transaction(async (blocker) => {
      await service.sql("SELECT 1 FROM tallymq_txn FOR UPDATE", blocker);
      let failure: unknown;
      const transaction = service.transaction(async (tx) => {
        await service.sql("SET SESSION innodb_lock_wait_timeout = 0", tx);
        await service.write(tx, "debit");
        failure = await service.publish(tx, "a").catch(String);
      });
      await assert.rejects(transaction);
      assert.match(String(failure), /Lock wait timeout/);
    });
    assert.deepEqual(await service.rows(), []);
  });

  test("Drizzle's nested transaction hides whether a write has escaped, so its handler is not run again", async (t) => {
    const service = await Service.start(t, "drizzle");
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received((_, tx) =>
      service.savepoint(tx, async (inner) => {
        // A caught deadlock does the same. Caught or not, the handler throws only that the savepoint is missing.
        await service.sql("ROLLBACK", inner);
        await service.write(inner, "escaped");
      }),
    );
    assert.deepEqual(await service.rows(), ["escaped"]);
    assert.match(service.logs.join(), /dead letter.*has ended its transaction/);
  });

  test("a transaction that may be open on another member of a cluster gets no fence", async (t) => {
    const service = await Service.start(t);
    const [{ version } = {}] = await service.sql("SELECT version() AS version");
    // Only MariaDB lets a session have its own server_id, and so pass for another member.
    if (!String(version).includes("MariaDB")) return;
    const fences = async () => (await service.sql("SELECT 1 FROM tallymq_txn WHERE state = 2")).length;
    const before = await fences();
    await service.transaction(async (tx) => {
      await service.sql("SET SESSION server_id = 77", tx);
      // The other members do not see its marker.
      await assert.rejects(service.savepoint(tx, (inner) => service.publish(inner, "a").then(() => assert.fail())));
      assert.equal(await service.tally.flush(300), false);
      assert.equal(await fences(), before);
    });
    await service.tally.close(0);
  });

  test("a publish takes no snapshot", async (t) => {
    const service = await Service.start(t);
    await service.transaction(async (tx) => {
      await service.publish(tx, "a");
      await service.write(service.stack.pool, "later");
      assert.equal((await service.sql(`SELECT label FROM ${service.name}`, tx)).length, 1);
    });
  });
}

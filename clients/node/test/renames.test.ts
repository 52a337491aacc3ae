// The check for a renamed service, beyond the conformance suite's scenarios.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { NestFactory } from "@nestjs/core";
import { type Adapter, type Statement, Tally, type TallyOptions } from "tallymq";
import { TallyModule } from "tallymq/nestjs";
import { proxy } from "./proxy.js";
import { STACKS } from "./stacks.js";
import { IS_POSTGRES, latch, NODES, Service, waitFor } from "./support.js";

const REFUSAL = /not started.*as group "old".*set the handler's option `group` to "old"/;
const WAIT = /waits for a complete search.*Set the handler's option `group`/s;

/** Returns a service that has not started, whose database has a row of its topic for the group `old`. */
async function renamed(t: TestContext, options: Partial<TallyOptions<unknown>> = {}, stack = "driver", poolSize = 10) {
  const service = await Service.create(t, stack, options, poolSize);
  await addInboxRow(service, "old");
  return service;
}

function addInboxRow(service: Service, group: string) {
  return service.sql(`INSERT INTO tallymq_inbox VALUES ('${group}', '${service.name}', '${service.name}', 0, 0, 1)`);
}

/** Passes each search of the inbox to `search`, with the function that runs it. */
function interceptSearches(
  { stack }: Service,
  search: (statement: Statement, run: (statement: Statement) => Promise<unknown>) => Promise<unknown>,
): void {
  const query: Adapter<unknown>["query"] = stack.adapter.query;
  stack.adapter.query = (tx, statement) =>
    statement.text.includes("NOT IN") ? search(statement, (given) => query(tx, given)) : query(tx, statement);
}

for (const stack of STACKS) {
  test(`a rename is refused through ${stack}, with a pool of one`, async (t) => {
    const { tally, topic } = await renamed(t, { refuseRenamed: true }, stack, 1);
    tally.handle(topic, () => {});
    await assert.rejects(tally.start(), { name: "TallyError", message: REFUSAL });
  });
}

test("a rename fails the start of a NestJS application whose handlers start late", async (t) => {
  const { name, topic, stack } = await renamed(t);
  const options = { service: name, nodes: NODES, topics: [topic], database: stack.adapter, refuseRenamed: true };
  const imports = [TallyModule.forRootAsync({ useFactory: () => ({ ...options, startHandlers: "when-ready" }) })];
  const useFactory = (tally: Tally) => ({ onModuleInit: () => tally.handle(topic, () => {}) });
  const root = { module: class App {}, imports, providers: [{ provide: "hooks", inject: [Tally], useFactory }] };
  await assert.rejects(NestFactory.createApplicationContext(root, { logger: false, abortOnError: false }), REFUSAL);
});

test("a handler that is added after the start is refused in the log and in health", async (t) => {
  const { tally, topic, logs } = await renamed(t, { refuseRenamed: true });
  await tally.start();
  tally.handle(topic, () => {});
  await waitFor("the refusal", () => REFUSAL.test(tally.health().problems.join()));
  assert.equal(tally.health().ready, false);
  assert.equal(tally.health().live, true);
  assert.equal(logs.length, 1);
  assert.match(logs.join(), REFUSAL);
});

test("the rows of this program's other group, and rows without a group, are no rename", async (t) => {
  const service = await renamed(t, { refuseRenamed: true });
  await addInboxRow(service, "");
  service.tally.handle(service.topic, () => {}, { group: "old" });
  await service.tally.start();
  await service.received();
  assert.deepEqual(service.logs, []);
});

test("a group that has its own row is no rename, although the broker does not know it", async (t) => {
  const service = await renamed(t, { refuseRenamed: true });
  await addInboxRow(service, service.name);
  await service.tally.start();
  await service.received();
  assert.deepEqual(service.logs, []);
});

test("only a group's first start searches the inbox", async (t) => {
  const service = await Service.create(t);
  const { name, topic, stack } = service;
  let searches = 0;
  interceptSearches(service, (statement, run) => {
    searches++;
    return run(statement);
  });
  for (const _ of ["first", "second"]) {
    const tally = new Tally({ service: name, nodes: NODES, topics: [topic], database: stack.adapter });
    tally.handle(topic, () => {});
    await tally.start();
    await tally.close();
  }
  assert.equal(searches, 1);
});

test("a handler waits for a locked inbox, and is then refused", async (t) => {
  const service = await renamed(t, { refuseRenamed: true });
  const { tally, topic } = service;
  await tally.start();
  await service.transaction(async (tx) => {
    await service.sql(IS_POSTGRES ? "LOCK TABLE tallymq_inbox" : "LOCK TABLES tallymq_inbox WRITE", tx);
    tally.handle(topic, () => {});
    await waitFor("the wait", () => /Starting the consumer.*lock/is.test(tally.health().problems.join()));
    if (!IS_POSTGRES) await service.sql("UNLOCK TABLES", tx);
  });
  await waitFor("the refusal", () => REFUSAL.test(tally.health().problems.join()));
});

test("a handler waits until the broker says that its group is new, and searches only once", async (t) => {
  const link = await proxy(t);
  const service = await renamed(t, { refuseRenamed: true, nodes: [link.address] });
  const { tally, topic } = service;
  let searches = 0;
  interceptSearches(service, (statement, run) => {
    searches++;
    return run(statement);
  });
  await tally.start();
  link.setUp(false);
  tally.handle(topic, () => {});
  await waitFor("the wait", () => /waits until the broker says.*"old"/.test(tally.health().problems.join()));
  link.setUp(true);
  await waitFor("the refusal", () => REFUSAL.test(tally.health().problems.join()));
  assert.equal(searches, 1);
});

/** Returns a started service whose searches of the inbox all fail. */
async function startWithFailingSearch(t: TestContext, refuseRenamed: boolean) {
  const service = await renamed(t, { refuseRenamed });
  interceptSearches(service, (statement, run) => run({ ...statement, text: `${statement.text} is no SQL` }));
  await service.tally.start();
  return service;
}

test("by default, a search that always fails lets the handler run, after a warning", async (t) => {
  const service = await startWithFailingSearch(t, false);
  await service.received();
  assert.equal(service.logs.length, 1);
  assert.match(service.logs.join(), /starts without the check for a renamed service/);
  assert.equal(service.tally.health().ready, true);
});

test("with the option, a search that always fails makes the handler wait", async (t) => {
  const { tally, topic } = await startWithFailingSearch(t, true);
  tally.handle(topic, () => {});
  await waitFor("the wait", () => WAIT.test(tally.health().problems.join()));
  assert.equal(tally.health().ready, false);
});

test("the server ends a slow search", { concurrency: true }, async (t) => {
  // MySQL's SLEEP fails at the limit only if it is a part of a larger query.
  const sleep = IS_POSTGRES ? "FROM pg_sleep(3600)" : "FROM tallymq_inbox WHERE SLEEP(3600) = 0";
  const startSlowly = async (t: TestContext, refuseRenamed: boolean) => {
    const service = await renamed(t, { refuseRenamed });
    interceptSearches(service, (statement, run) => run({ ...statement, text: `${statement.text} ${sleep}` }));
    await service.tally.start();
    return service;
  };
  await Promise.all([
    t.test("and by default the handler runs", async (t) => {
      const service = await startSlowly(t, false);
      await service.received();
      assert.match(service.logs.join(), /starts without the check for a renamed service/);
    }),
    t.test("and with the option the handler waits", async (t) => {
      const { tally, topic } = await startSlowly(t, true);
      tally.handle(topic, () => {});
      await waitFor("the wait", () => WAIT.test(tally.health().problems.join()));
      assert.equal(tally.health().ready, false);
    }),
  ]);
});

test("a stop does not wait for the search", async (t) => {
  const service = await renamed(t);
  const [begun, begin] = latch();
  const [closed, noteClosed] = latch();
  interceptSearches(service, async (statement, run) => {
    begin();
    await closed;
    return run(statement);
  });
  await service.tally.start();
  service.tally.handle(service.topic, () => {});
  await begun;
  await service.tally.close();
  noteClosed();
  assert.deepEqual(service.logs, []);
});

// The check for a renamed service, beyond the conformance suite's scenarios.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { NestFactory } from "@nestjs/core";
import { type Adapter, Postpone, type Statement, Tally, type TallyOptions } from "tallymq";
import { TallyModule } from "tallymq/nestjs";
import { proxy } from "./proxy.js";
import { STACKS } from "./stacks.js";
import { IS_POSTGRES, latch, NODES, Service, waitFor } from "./support.js";

const REFUSAL = /not started.*as group "old".*set the handler's option `group` to "old"/;

/** Returns a service that has not started, whose database has a row of its topic for the group `old`. */
async function renamed(t: TestContext, options: Partial<TallyOptions<unknown>> = {}, stack = "driver", poolSize = 10) {
  const service = await Service.create(t, stack, options, poolSize);
  await addInboxRow(service, "old");
  return service;
}

function addInboxRow(service: Service, group: string) {
  return service.sql(`INSERT INTO tallymq_inbox VALUES ('${group}', '${service.name}', '${service.name}', 0, 0, 1)`);
}

/** Passes the first statement of each search of the inbox to `search`, with the function that runs it. */
function interceptSearches(
  { stack }: Service,
  search: (statement: Statement, run: (statement: Statement) => Promise<unknown>) => Promise<unknown>,
): void {
  const query: Adapter<unknown>["query"] = stack.adapter.query;
  stack.adapter.query = (tx, statement) =>
    statement.text.includes("consumer_group >") && statement.values[0] === ""
      ? search(statement, (given) => query(tx, given))
      : query(tx, statement);
}

for (const stack of STACKS) {
  test(`a rename is refused through ${stack}, with a pool of one`, async (t) => {
    const { tally, topic } = await renamed(t, {}, stack, 1);
    tally.handle(topic, () => {});
    await assert.rejects(tally.start(), { name: "TallyError", message: REFUSAL });
  });
}

test("a rename fails the start of a NestJS application", async (t) => {
  const { name, topic, stack } = await renamed(t);
  const options = { service: name, nodes: NODES, topics: [topic], database: stack.adapter };
  const imports = [TallyModule.forRootAsync({ useFactory: () => options })];
  const useFactory = (tally: Tally) => ({ onModuleInit: () => tally.handle(topic, () => {}) });
  const root = { module: class App {}, imports, providers: [{ provide: "hooks", inject: [Tally], useFactory }] };
  await assert.rejects(NestFactory.createApplicationContext(root, { logger: false, abortOnError: false }), REFUSAL);
});

test("a handler that is added after the start is refused in the log and in health", async (t) => {
  const { tally, topic, logs } = await renamed(t);
  await tally.start();
  tally.handle(topic, () => {});
  await waitFor("the refusal", () => REFUSAL.test(tally.health().problems.join()));
  assert.equal(tally.health().ready, false);
  assert.equal(tally.health().live, true);
  assert.equal(logs.length, 1);
  assert.match(logs.join(), REFUSAL);
});

test("the rows of this program's other group, and rows without a group, are no rename", async (t) => {
  const service = await renamed(t);
  await addInboxRow(service, "");
  service.tally.handle(service.topic, () => {}, { group: "old" });
  await service.tally.start();
  await service.received();
  assert.deepEqual(service.logs, []);
});

test("a group that has its own row is no rename, although the broker does not know it", async (t) => {
  const service = await renamed(t);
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
  const service = await renamed(t);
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
  const service = await renamed(t, { nodes: [link.address] });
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

test("a handler waits while the search fails, and the client is never ready before the check", async (t) => {
  const service = await renamed(t, { failFast: false });
  const { tally, topic } = service;
  let isFailing = true;
  interceptSearches(service, (statement, run) => run(isFailing ? { ...statement, text: "no SQL" } : statement));
  await tally.start();
  await waitFor("readiness", () => tally.health().ready);
  tally.handle(topic, () => {});
  const isReported = (cause: RegExp) => {
    const { ready, problems } = tally.health();
    assert.equal(ready, false);
    return cause.test(problems.join());
  };
  await waitFor("the wait", () => isReported(/Starting the consumer.*cannot use the database/));
  isFailing = false;
  await waitFor("the refusal", () => isReported(REFUSAL));
});

test("a large group counts only if it has applied the topic", async (t) => {
  const service = await Service.start(t);
  const { name, topic, stack } = service;
  const large = `${name}-large`;
  // These sort before any real id.
  const rows = Array.from({ length: 1_000 }, (_, place) => `('${large}', '!${place}', 'another', 0, 0, 1)`);
  await service.sql(`INSERT INTO tallymq_inbox VALUES ${rows.join()}`);
  const id = await service.tally.send(topic, "a", { key: "k" });
  const start = async (newName: string) => {
    const tally = new Tally({ service: newName, nodes: NODES, database: stack.adapter });
    tally.handle(topic, () => new Postpone(60_000));
    try {
      await tally.start();
      return tally.health().problems;
    } finally {
      await tally.close();
    }
  };
  assert.deepEqual(await start(`${name}-new`), []);
  await service.sql(`INSERT INTO tallymq_inbox VALUES ('${large}', '${id}', '${name}', 0, 0, 1)`);
  await assert.rejects(start(`${name}-renamed`), new RegExp(`as group "${large}"`));
  await service.sql(`DELETE FROM tallymq_inbox WHERE consumer_group = '${large}'`);
});

test("a large group counts if the broker knows that it has read the topic", async (t) => {
  const service = await Service.start(t);
  const { name, topic, stack } = service;
  await service.received();
  await service.tally.close();
  await service.sql(`DELETE FROM tallymq_inbox WHERE consumer_group = '${name}'`);
  const rows = Array.from({ length: 1_000 }, (_, place) => `('${name}', '!${place}', 'another', 0, 0, 1)`);
  await service.sql(`INSERT INTO tallymq_inbox VALUES ${rows.join()}`);
  const tally = new Tally({ service: `${name}-renamed`, nodes: NODES, database: stack.adapter });
  t.after(() => tally.close());
  tally.handle(topic, () => {});
  await assert.rejects(tally.start(), new RegExp(`as group "${name}"`));
  await service.sql(`DELETE FROM tallymq_inbox WHERE consumer_group = '${name}'`);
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

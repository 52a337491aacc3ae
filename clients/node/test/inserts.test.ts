// The statements around a handler, which share round trips.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { STACKS } from "./stacks.js";
import { IS_POSTGRES, Service, waitFor } from "./support.js";

const HIGH_TOKEN = 2n ** 62n;
const STALE = /stale delivery/;

function insertToken({ name }: Service, row: string, token: bigint): string {
  return `INSERT INTO tallymq_turn VALUES ('${name}', '${name}', '${row}', 0, ${token}, 1)`;
}

async function tokensOf(service: Service): Promise<string[]> {
  const rows = await service.sql(`SELECT CONCAT(token) AS a FROM tallymq_turn WHERE topic = '${service.name}'`);
  return rows.map(({ a }) => String(a));
}

/** Starts a service whose handler writes its payload, and waits until the key has a row. */
async function startWriting(t: TestContext, stack = "driver"): Promise<Service> {
  const service = await Service.start(t, stack);
  service.tally.handle(service.topic, async ({ payload }, tx) => {
    await service.write(tx, payload);
    // This role may not read the client's tables.
    if (IS_POSTGRES) await service.sql("SET LOCAL ROLE pg_monitor", tx);
  });
  await service.tally.send(service.topic, "first", { key: "k" });
  await waitFor("the first row", async () => (await service.rows()).length > 0);
  return service;
}

async function expectStale(service: Service): Promise<void> {
  service.logs.length = 0;
  await service.tally.send(service.topic, "stale", { key: "k" });
  await waitFor("the outcome", async () => service.logs.length > 0 || (await service.rows()).length > 1);
  assert.deepEqual(await service.rows(), ["first"]);
  assert.match(service.logs.join(), STALE);
}

for (const stack of IS_POSTGRES ? [...STACKS, "postgresJs", "postgresJs3"] : STACKS) {
  test(`a handler takes few round trips through ${stack}, and obeys the watermark`, async (t) => {
    const service = await Service.start(t, stack);
    const query = t.mock.method(service.stack.adapter, "query");
    service.tally.handle(service.topic, ({ payload }, tx) => service.write(tx, payload));
    await service.tally.send(service.topic, "first", { key: "k" });
    await waitFor("the first row", async () => (await service.rows()).length > 0);
    const calls = query.mock.calls.map((call) => call.arguments);
    const begin = calls.findIndex(([, { text }]) => text.includes("INTO tallymq_inbox"));
    const own = calls.slice(begin).filter(([tx]) => tx === calls[begin]?.[0]);
    const last = IS_POSTGRES ? "CLOSE tallymq_open" : "turn IN";
    // MySQL sets and restores the limit of a wait, because the consumer has just started.
    const usual = own.filter(([, { text }]) => !text.includes("@tallymq_wait"));
    const count = usual.findIndex(([, { text }]) => text.includes(last)) + 1;
    // With the handler's statement, and without BEGIN and COMMIT.
    const wantedOnPostgres = stack.startsWith("prisma") ? 5 : 4;
    assert.equal(count, IS_POSTGRES ? wantedOnPostgres : 7);

    await service.sql(insertToken(service, "queue 0", HIGH_TOKEN));
    await expectStale(service);
  });
}

test("a duplicate leaves its key's row alone", async (t) => {
  const service = await Service.start(t);
  const id = await service.tally.send(service.topic, "duplicate", { key: "other" });
  await service.sql(`INSERT INTO tallymq_inbox VALUES ('${service.name}', '${id}', '${service.name}', 0, 0, 1)`);
  assert.deepEqual(await service.received(), []);
  const notRenewed = `SELECT 1 FROM tallymq_inbox WHERE message_id = '${id}' AND created_ms = 1`;
  await waitFor("the duplicate", async () => (await service.sql(notRenewed)).length === 0);
  await waitFor("the last message's key", async () => (await tokensOf(service)).length > 0);
  assert.equal((await tokensOf(service)).length, 1);
});

if (IS_POSTGRES) {
  for (const level of ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]) {
    test(`a delivery is stale at ${level} if its key's row is pruned after the first statement`, async (t) => {
      const service = await startWriting(t);
      const ofTopic = `WHERE topic = '${service.name}'`;
      await service.sql(`UPDATE tallymq_turn SET token = ${HIGH_TOKEN} ${ofTopic}`);
      const { adapter } = service.stack;
      const { query } = adapter;
      let isPruned = false;
      adapter.query = async (tx, statement) => {
        if (!isPruned && statement.text.includes("INTO tallymq_inbox")) {
          isPruned = true;
          await service.sql(`SET TRANSACTION ISOLATION LEVEL ${level}; SELECT 1`, tx);
          await service.sql(`DELETE FROM tallymq_turn ${ofTopic}; ${insertToken(service, "queue 0", HIGH_TOKEN)}`);
        }
        return query(tx, statement);
      };
      await expectStale(service);
    });

    test(`a delivery is stale at ${level} if its insert waits for the pruning of its key's row`, async (t) => {
      const service = await startWriting(t);
      const ofTopic = `WHERE topic = '${service.name}'`;
      await service.sql(`UPDATE tallymq_turn SET token = ${HIGH_TOKEN} ${ofTopic}`);
      const { adapter } = service.stack;
      const { query } = adapter;
      adapter.query = async (tx, statement) => {
        if (statement.text.includes("INTO tallymq_inbox"))
          await service.sql(`SET TRANSACTION ISOLATION LEVEL ${level}`, tx);
        return query(tx, statement);
      };
      let refusal: Promise<void> | undefined;
      await service.transaction(async (tx) => {
        await service.sql(`DELETE FROM tallymq_turn ${ofTopic}; ${insertToken(service, "queue 0", HIGH_TOKEN)}`, tx);
        refusal = expectStale(service);
        await waitFor("the insert", async () => (await service.sql("SELECT FROM pg_locks WHERE NOT granted")).length);
      });
      await refusal;
    });
  }

  test("the statements go singly if the adapter refuses to join them after all", async (t) => {
    const service = await Service.create(t);
    const { adapter } = service.stack;
    const { query } = adapter;
    adapter.query = (tx, statement) => query(tx, { ...statement, text: statement.text.replace(";", " refused ") });
    await service.tally.start();
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received(({ payload }, tx) => service.write(tx, payload));
    assert.deepEqual(await service.rows(), ["a"]);
  });

  // Prisma is the one adapter that cannot join statements.
  for (const stack of ["driver", "prisma"]) {
    test(`a handler under a tenant's role commits through ${stack}, and obeys the watermark`, async (t) => {
      const service = await startWriting(t, stack);
      assert.deepEqual(service.logs, []);
      await service.sql(insertToken(service, "queue 0", HIGH_TOKEN));
      await expectStale(service);
    });
  }

  test("an error in reading the watermark is named, and uses no attempt", async (t) => {
    const service = await Service.start(t);
    const { adapter } = service.stack;
    const { query } = adapter;
    let reads = 0;
    adapter.query = async (tx, statement) => {
      if (statement.text.includes("turn IN") && ++reads === 1) await service.sql("SET LOCAL ROLE pg_monitor", tx);
      return query(tx, statement);
    };
    const attempts: number[] = [];
    const problems: string[] = [];
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received(({ attempt }) => {
      attempts.push(attempt);
      problems.push(...service.tally.health().problems);
    });
    assert.deepEqual(attempts, [1]);
    assert.match(problems.join(), /permission denied for table tallymq_turn/);
  });

  test("a group's name stays text in joined statements", async (t) => {
    const group = "shop/billing-1.a_b";
    const service = await Service.start(t, "knex", { service: group });
    await service.sql(
      `INSERT INTO tallymq_turn VALUES ('${group}', '${service.name}', 'queue 0', 0, ${HIGH_TOKEN}, 1)`,
    );
    service.tally.handle(service.topic, () => {});
    await service.tally.send(service.topic, "stale", { key: "k" });
    await waitFor("the refusal", () => STALE.test(service.logs.join()));
  });
}

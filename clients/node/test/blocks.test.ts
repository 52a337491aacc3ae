// The wait for rows that another session holds, on each adapter. The conformance suite has the rest.
import assert from "node:assert/strict";
import { after, before, type TestContext, test } from "node:test";
import type { Problems } from "../dist/common/problems.js";
import { Blocks, firstBlock } from "../dist/receiving/blocks.js";
import { LONG_WAIT_MS, RowWait } from "../dist/tables/row-wait.js";
import { open, PRISMA_8, run, STACKS, VARIANTS } from "./stacks.js";
import { Starter } from "./starter.js";
import { DATABASE_URL, IS_POSTGRES, latch, Service, waitFor } from "./support.js";

const ALL_STACKS = IS_POSTGRES ? [...STACKS, ...VARIANTS] : STACKS;
const WAIT_SETTING = IS_POSTGRES ? "current_setting('lock_timeout')" : "CONCAT(@@innodb_lock_wait_timeout)";
const DEFAULT_WAIT = IS_POSTGRES ? "0" : "4700";

async function setServersWait(seconds: string): Promise<void> {
  const stack = await open("driver", DATABASE_URL);
  await run(stack, stack.pool, `SET GLOBAL innodb_lock_wait_timeout = ${seconds}`);
  await stack.close();
}

if (!IS_POSTGRES) {
  // The default of 50 s would end a wait within the tests' patience, even if the client set no limit.
  before(() => setServersWait(DEFAULT_WAIT));
  after(() => setServersWait("DEFAULT"));
}

/** Keeps a transaction with this statement open. Returns its session's id, and the function that rolls it back. */
async function hold(t: TestContext, statement: string): Promise<[string, () => void]> {
  const holder = await Service.create(t);
  const [released, release] = latch();
  t.signal.addEventListener("abort", release);
  const id = await new Promise<string>((resolve, reject) => {
    const work = async (tx: unknown) => {
      await holder.sql(statement, tx);
      resolve(await select(holder, IS_POSTGRES ? "pg_backend_pid()" : "CONNECTION_ID()", tx));
      await released;
      throw new Error("rolled back");
    };
    holder.transaction(work).catch(reject);
  });
  return [id, release];
}

async function select(service: Service, expression: string, tx: unknown): Promise<string> {
  const [row] = await service.sql(`SELECT ${expression} AS a`, tx);
  return String(row?.a);
}

/** Resolves once a statement with this text has failed. */
function failureOf({ stack: { adapter } }: Service, text: string): Promise<void> {
  const [failed, fail] = latch();
  const { query } = adapter;
  adapter.query = (tx, statement) =>
    query(tx, statement).catch((error) => {
      if (statement.text.includes(text) && !/duplicate/i.test(String(error) + String(error.cause))) fail();
      throw error;
    });
  return failed;
}

/** Starts one worker, whose first message has an inbox row in an open transaction. */
async function startBlocked(t: TestContext, stack: string) {
  const service = await Service.start(t, stack);
  const { tally, topic, name } = service;
  const id = await tally.send(topic, "blocked", { key: "k" });
  await tally.send(topic, "behind", { key: "k" });
  await tally.send(topic, "other", { key: "other" });
  const [session, release] = await hold(t, `INSERT INTO tallymq_inbox VALUES ('${name}', '${id}', '${name}', 0, 0, 1)`);
  const calls: string[] = [];
  tally.handle(
    topic,
    async ({ payload, attempt }, tx) => calls.push(`${payload} ${attempt} ${await select(service, WAIT_SETTING, tx)}`),
    { concurrency: 1 },
  );
  return { service, session, release, calls };
}

async function onEachStack(t: TestContext, check: (t: TestContext, stack: string) => Promise<void>): Promise<void> {
  // Loading an ORM blocks the event loop, which on a busy machine would time out the logins of the others.
  for (const stack of ALL_STACKS) await (await open(stack, DATABASE_URL)).close();
  await Promise.all(ALL_STACKS.map((stack) => t.test(stack, (t) => check(t, stack))));
}

test("a blocked message waits for a third of its block", () => {
  const database = { isPostgres: true, isMariaDb: false, transaction: () => assert.fail("a delay needs no query") };
  const problems = { addNotice() {}, log() {} } as unknown as Problems;
  const wait = new RowWait(LONG_WAIT_MS, false, false);
  for (const [name, count, blockedS, delayS] of [
    ["the first try", 12, 2, 1],
    ["a short lock on many keys", 300, 6, 2],
    ["a longer lock", 12, 21, 7],
    ["a lost worker with two messages", 2, 3_600, 8],
    ["a lost worker with hundreds", 300, 3_600, 30],
  ] as const) {
    const blocks = new Blocks({ topic: "transfers", group: "bank" }, database, problems);
    let delayMs = 0;
    for (let number = 0; number < count; number++) {
      const block = firstBlock(performance.now() - blockedS * 1_000, false);
      delayMs = blocks.noteBlocked({ id: String(number), block, wait });
    }
    assert.equal(Math.round(delayMs / 1_000), delayS, name);
  }
});

test("a blocked message lets other keys pass, and keeps its attempt and its order", { concurrency: true }, (t) =>
  onEachStack(t, async (t, stack) => {
    const { service, release, calls } = await startBlocked(t, stack);
    await failureOf(service, "INTO tallymq_inbox");
    await waitFor("the other key", () => calls.length > 0);
    release();
    await waitFor("the blocked key", () => calls.length === 3);
    assert.deepEqual(
      calls,
      ["other", "blocked", "behind"].map((label) => `${label} 1 ${DEFAULT_WAIT}`),
    );
    assert.doesNotMatch(service.logs.join(), /Message .* has failed/);
  }),
);

test("a blocked barrier delays its command, and declines nothing", { concurrency: true }, (t) =>
  onEachStack(t, async (t, stack) => {
    const service = await Service.start(t, stack);
    const { tally, topic, name } = service;
    const starter = await Starter.start(t, service);
    const calls: string[] = [];
    tally.handle(
      topic,
      async ({ saga, attempt }, tx) =>
        calls.push(`${saga?.phase} ${attempt} ${await select(service, WAIT_SETTING, tx)}`),
      { sagaParticipant: true },
    );
    const step = starter.stepOf("1");
    const holders = {
      action: `INSERT INTO tallymq_barrier (step_id, consumer_group, topic, state) VALUES ('${step}', '${name}', '${name}', 'done')`,
      confirmation: `SELECT 1 FROM tallymq_barrier WHERE step_id = '${step}' FOR UPDATE`,
    };
    const outcomes: unknown[] = [];
    for (const phase of ["action", "confirmation"] as const) {
      const [, release] = await hold(t, holders[phase]);
      const [reply] = await Promise.all([starter.ask("1", phase), failureOf(service, "tallymq_barrier").then(release)]);
      outcomes.push(reply?.outcome);
    }
    assert.deepEqual(outcomes, ["done", "confirmed"]);
    assert.deepEqual(calls, [`action 1 ${DEFAULT_WAIT}`, `confirmation 1 ${DEFAULT_WAIT}`]);
  }),
);

// The conformance suite tries the plain drivers. Of the ORMs, Prisma accepts the fewest types of columns.
test("health and the log name the blocking session until it ends", async (t) => {
  const { service, session, release } = await startBlocked(t, PRISMA_8 ? "prisma8" : "prisma");
  const { tally } = service;
  const cure = IS_POSTGRES ? `SELECT pg_terminate_backend(${session})` : `KILL ${session}`;
  await waitFor("the warning", () => service.logs.join().includes(cure));
  const { live, ready, problems } = tally.health();
  assert.ok(problems.join().includes(cure));
  assert.deepEqual({ live, ready }, { live: true, ready: true });
  release();
  await waitFor("the end of the problem", () => tally.health().problems.length === 0);
});

if (IS_POSTGRES) {
  const NAMES = ["tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout"];
  const SETTINGS = `concat_ws(' ', ${NAMES.map((name) => `current_setting('${name}')`)})`;

  test("only a handler's transaction gets the keepalives, and stricter values stay", { concurrency: true }, (t) =>
    onEachStack(t, async (t, stack) => {
      const service = await Service.start(t, stack, {}, 1);
      await service.sql("SET tcp_keepalives_interval = 2");
      const before = await select(service, SETTINGS, service.stack.pool);
      let inside = "";
      await service.tally.send(service.topic, "a", { key: "k" });
      await service.received(async (_, tx) => {
        inside = await select(service, SETTINGS, tx);
      });
      assert.equal(inside, "15 2 3 30000");
      assert.equal(await select(service, SETTINGS, service.stack.pool), before);
    }),
  );

  /** Returns a statement after which the transaction may not change the settings that match the pattern. */
  async function prepareRefusal(service: Service, pattern: string): Promise<string> {
    await service.sql(`CREATE SCHEMA ${service.name}`);
    await service.sql(`
      CREATE FUNCTION ${service.name}.set_config(name text, value text, is_local boolean) RETURNS text AS '
        BEGIN
          IF name LIKE ''${pattern}'' THEN RAISE ''cannot set %'', name; END IF;
          RETURN pg_catalog.set_config(name, value, is_local);
        END' LANGUAGE plpgsql`);
    return `SET LOCAL search_path = ${service.name}, pg_catalog, public`;
  }

  test("a server that refuses only the TCP timeout keeps the keepalives, without a warning", async (t) => {
    const service = await Service.start(t);
    const refuse = await prepareRefusal(service, "tcp_user_timeout");
    const { adapter } = service.stack;
    const { query } = adapter;
    adapter.query = async (tx, statement) => {
      if (statement.text.includes("INTO tallymq_inbox")) await service.sql(refuse, tx);
      return query(tx, statement);
    };
    let inside = "";
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received(async (_, tx) => {
      inside = await select(service, SETTINGS, tx);
    });
    assert.equal(inside, "15 5 3 0");
    assert.deepEqual(service.logs, []);
  });

  test("the TCP timeout can be turned off alone", async (t) => {
    const service = await Service.start(t, "driver", { databaseTcpTimeoutMs: 0 });
    let inside = "";
    await service.tally.send(service.topic, "a", { key: "k" });
    await service.received(async (_, tx) => {
      inside = await select(service, SETTINGS, tx);
    });
    assert.equal(inside, "15 5 3 0");
  });

  test("a refusal of the keepalives is one warning, and no other error is taken for it", { concurrency: true }, (t) =>
    onEachStack(t, async (t, stack) => {
      const service = await Service.start(t, stack);
      const { adapter } = service.stack;
      const { query } = adapter;
      const faults = ["SET LOCAL ROLE pg_monitor"];
      const refuse = await prepareRefusal(service, "tcp%");
      adapter.query = async (tx, statement) => {
        if (statement.text.includes("INTO tallymq_inbox")) await service.sql(faults.pop() ?? refuse, tx);
        return query(tx, statement);
      };
      const attempts: number[] = [];
      await service.tally.send(service.topic, "a", { key: "k" });
      await service.received(({ attempt }) => attempts.push(attempt));
      const warnings = service.logs.filter((text) => text.includes("keepalive settings"));
      assert.deepEqual(attempts, [1]);
      assert.equal(warnings.length, 1);
      assert.match(warnings.join(), /cannot set tcp_keepalives_idle/);
    }),
  );
}

// `publishAll`, and the calls that concurrent publishes share.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Topic } from "tallymq";
import { STACKS } from "./stacks.js";
import { IS_POSTGRES, latch, Service, waitFor } from "./support.js";

const RELAY = { mode: "relay", nodes: ["127.0.0.1:1"], topics: [] } as const;
const BODY = IS_POSTGRES ? "convert_from(body_bytes, 'UTF8')" : "CONVERT(body_bytes USING utf8mb4)";
const labelsUpTo = (count: number) => Array.from({ length: count }, (_, number) => `${number}`);

function publishAll({ tally, topic }: Service, tx: unknown, labels: string[]) {
  return tally.publishAll(
    tx,
    labels.map((payload) => ({ topic, payload, key: "k" })),
  );
}

async function relayed(service: Service): Promise<string[]> {
  const rows = await service.sql(
    `SELECT ${BODY} AS a FROM tallymq_messages WHERE topic = '${service.name}' ORDER BY id`,
  );
  return rows.map(({ a }) => JSON.parse(String(a)));
}

test("publishAll keeps its place among other publishes, and shares the fate of its savepoint", async (t) => {
  const service = await Service.start(t);
  const large = labelsUpTo(3).map((label) => label.repeat(1_500_000));
  await service.transaction(async (tx) => {
    await service.sql("SAVEPOINT part", tx);
    await publishAll(service, tx, labelsUpTo(1_001));
    await service.sql("ROLLBACK TO SAVEPOINT part", tx);
    await publishAll(service, tx, []);
    await Promise.all([service.publish(tx, "a"), publishAll(service, tx, large), service.publish(tx, "z")]);
  });
  const initials = (await service.received()).map((label) => label[0]);
  assert.deepEqual(initials, ["a", "0", "1", "2", "z"]);
});

test("a caught failure of publishAll leaves no part of it to commit", async (t) => {
  const service = await Service.start(t);
  const { tally, topic } = service;
  const good = labelsUpTo(1_000).map((payload) => ({ topic, payload, key: "k" }));
  const mistakes: [unknown, RegExp][] = [
    [[...good, { topic: "missing", payload: "" }], /UNKNOWN_TOPIC/],
    [[good[0], { topic, payload: "" }], /needs the option `key`/],
    [["a bare payload"], /Call it as/],
    [topic, /Call it as/],
  ];
  for (const [messages, expected] of mistakes) {
    let caught: unknown;
    const transaction = service.transaction(async (tx) => {
      await service.write(tx, "row");
      caught = await tally.publishAll(tx, messages as never).catch((error) => error);
    });
    await Promise.allSettled([transaction]);
    assert.match(String(caught), expected);
  }
  assert.deepEqual(await service.rows(), []);
  assert.deepEqual(await service.received(), []);
});

test("the mode test shows what a handler's publishAll has sent to each topic", async (t) => {
  const { tally, topic } = await Service.start(t, "driver", { mode: "test" });
  const amounts: Topic<number> = { name: "amounts" };
  tally.handle("orders", (_, tx) =>
    tally.publishAll(tx, [
      { topic, payload: "a", key: "k" },
      { topic: amounts, payload: 1 },
      // @ts-expect-error: Each topic decides the type of its own payload.
      { topic: amounts, payload: "b" },
    ]),
  );
  await tally.testing().deliver("orders", {});
  const payloads = (await tally.testing().published()).map(({ payload }) => payload);
  assert.deepEqual(payloads, ["a", 1, "b"]);
});

for (const stack of STACKS) {
  test(`publishAll writes the relay's rows in order and in few statements with ${stack}`, async (t) => {
    const service = await Service.start(t, stack, RELAY);
    const fullParts = stack.startsWith("prisma") ? 1 : 0;
    const labels = [...labelsUpTo(fullParts * 1_000 + 12), "梅'?😀".repeat(40_000)];
    await service.transaction(async (tx) => {
      const query = t.mock.method(service.stack.adapter, "query");
      await publishAll(service, tx, labels);
      const inserts = query.mock.calls.filter((call) => call.arguments[1].text.includes("INTO tallymq_messages"));
      assert.equal(inserts.length, fullParts + 1);
    });
    assert.deepEqual(await relayed(service), labels);
  });
}

test("the start logs the relay's command", async (t) => {
  const lines: string[] = [];
  const log = (text: string) => lines.push(text);
  const service = await Service.start(t, "driver", { ...RELAY, logger: { info: log, warn() {}, error() {} } });
  await waitFor("the command", async () => lines.length > 0);
  const url = IS_POSTGRES ? "postgresql://bank@127.0.0.1:\\d+/postgres" : "mysql://root@.+:\\d+/bank";
  assert.match(`${lines}`, new RegExp(`tallymq relay '${url}' --group ${service.name} --server 127.0.0.1:1$`));
});

test("wrong search keys and priorities are refused", async (t) => {
  const service = await Service.start(t, "driver", { mode: "test" });
  const wrong = [{ searchKeys: "17" }, { searchKeys: [17] }, { searchKeys: [""] }, { searchKeys: labelsUpTo(17) }];
  for (const options of [...wrong, { priority: 10 }, { priority: 0.5 }]) {
    const sent = service.tally.send(service.topic, "a", { key: "k", ...options } as never);
    await assert.rejects(sent, new RegExp(`\`${Object.keys(options)}\` must be`));
  }
});

test("the mode test shows search keys and the priority", async (t) => {
  const { tally, topic } = await Service.start(t, "driver", { mode: "test" });
  await tally.send(topic, "a", { key: "k", searchKeys: ["17"], priority: 3 });
  const [sent] = await tally.testing().published();
  assert.deepEqual([sent?.searchKeys, sent?.priority], [["17"], 3]);
});

test("the relay's rows of publishAll equal those of publish, and a rollback that overtakes them leaves none", async (t) => {
  const service = await Service.start(t, "driver", RELAY);
  const { tally, topic, stack } = service;
  const options = [{ key: "k" }, { key: "韩", tag: "t", headers: { a: "b" }, deliverAt: new Date(1_900_000_000_123) }];
  const payload = Buffer.from([0, 255]);
  await service.transaction(async (tx) => {
    for (const each of options) await tally.publish(tx, topic, payload, each);
    await tally.publishAll(
      tx,
      options.map((each) => ({ topic, payload, ...each })),
    );

    await service.sql("SAVEPOINT part", tx);
    const query = stack.adapter.query;
    stack.adapter.query = async (target, statement) => {
      if (statement.text.includes("INTO tallymq_messages")) await service.sql("ROLLBACK TO SAVEPOINT part", tx);
      return query(target, statement);
    };
    await Promise.allSettled([publishAll(service, tx, ["late", "late"])]);
  });
  const columns = "message_key, tag, headers, body_bytes, deliver_at";
  const rows = await service.sql(`SELECT ${columns} FROM tallymq_messages WHERE topic = '${topic.name}' ORDER BY id`);
  assert.equal(rows.length, 4);
  assert.deepEqual(rows.slice(2), rows.slice(0, 2));
});

test("concurrent publishes share a frame, and a refused or rolled back one harms no other", async (t) => {
  const service = await Service.start(t);
  const { tally, topic } = service;
  const callers = ["a", "refused", "b", "rolled back", "c", "d"];
  const ids: string[] = [];
  const labels: string[] = [];
  tally.handle(topic, async ({ id, payload }) => {
    ids.push(id);
    labels.push(payload);
  });
  await waitFor("a shared frame", async () => {
    const [allWaiting, wake] = latch();
    let waiting = 0;
    const transactions = callers.map((label) =>
      service.transaction(async (tx) => {
        if (++waiting === callers.length) wake();
        await allWaiting;
        await tally.publish(tx, label === "refused" ? "missing" : topic, label, { key: "k" });
        if (label === "rolled back") throw Object.assign(new Error(label), { code: "OWN" });
      }),
    );
    const codes = await Promise.all(transactions.map((each) => each.catch((error) => error.code)));
    assert.deepEqual(codes, [undefined, "UNKNOWN_TOPIC", undefined, "OWN", undefined, undefined]);
    await waitFor("the messages", () => labels.length >= 4);
    assert.deepEqual(labels.splice(0).sort(), ["a", "b", "c", "d"]);
    // An id ends with the message's position in its frame.
    return ids.some((id) => !id.endsWith("00000000"));
  });
});

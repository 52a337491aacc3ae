// How payloads become JSON, and come back.
import assert from "node:assert/strict";
import { test } from "node:test";
import { noDatabase, Tally, type Topic } from "tallymq";

const FORMATS = ["json", "exact-json"] as const;

async function deliver(payload: unknown, format: Topic["format"]) {
  const tally = new Tally({ service: "shop", database: noDatabase, mode: "test" });
  const topic = { name: "orders", format };
  let received = { text: "", payload: undefined as unknown };
  tally.handle(topic, (message) => {
    received = { text: message.body.toString(), payload: message.payload };
  });
  await tally.start();
  await tally.testing().deliver(topic, payload);
  return received;
}

for (const format of FORMATS) {
  test(`${format} writes a Map as an object and a Set as an array, at any depth`, async () => {
    const payload = new Map<unknown, unknown>([
      ["tags", new Set(["a", 2n ** 63n])],
      ["__proto__", [new Map([[7n, null]])]],
    ]);
    assert.equal((await deliver(payload, format)).text, '{"tags":["a",9223372036854775808],"__proto__":[{"7":null}]}');
  });

  test(`${format} refuses a value whose contents it would lose`, async () => {
    const values: [unknown, RegExp][] = [
      [Promise.resolve(1), /type Promise/],
      [new Error("no funds"), /type Error/],
      [new ArrayBuffer(1), /type ArrayBuffer/],
      [new URLSearchParams("a=b"), /type URLSearchParams/],
      [[1].values(), /type Array Iterator/],
      [Number.NaN, /NaN or Infinity/],
      [1 / 0, /NaN or Infinity/],
      [new Date("never"), /invalid Date/],
      [new Map([[{}, 1]]), /key that is no string/],
      [new Map<unknown, number>().set(1, 1).set("1", 2), /two keys/],
    ];
    for (const [value, cause] of values) await assert.rejects(deliver({ value }, format), cause);
  });

  test(`${format} writes the values that only resemble those`, async () => {
    class Marker {}
    class Prices extends Map {
      toJSON = () => "prices";
    }
    const empty = [{}, Object.create(null), new Marker(), new Map(), new Set()];
    const own = [new Prices(), new Date(0), new URL("tally://a"), Object(1), JSON.rawJSON("1.10"), null];
    assert.equal(
      (await deliver([...empty, ...own], format)).text,
      '[{},{},{},{},[],"prices","1970-01-01T00:00:00.000Z","tally://a",1,1.10,null]',
    );
  });
}

test("each format reads large numbers by its own rule", async () => {
  const body = Buffer.from('{"id":-9007199254740993,"small":7,"amounts":[100.10,1e400],"text":"9007199254740993"}');
  const same = { id: -9007199254740993n, text: "9007199254740993" };
  assert.deepEqual((await deliver(body, "json")).payload, { ...same, small: 7, amounts: [100.1, Infinity] });
  assert.deepEqual((await deliver(body, "exact-json")).payload, { ...same, small: 7n, amounts: ["100.10", "1e400"] });
});

test("exact-json writes a bigint as a number although the application has given it a `toJSON`", async (t) => {
  Object.defineProperty(BigInt.prototype, "toJSON", { value: () => "text", configurable: true });
  t.after(() => Reflect.deleteProperty(BigInt.prototype, "toJSON"));
  assert.equal((await deliver([7n], "exact-json")).text, "[7]");
});

test("headers in a Map are refused", async () => {
  const tally = new Tally({ service: "shop", database: noDatabase, mode: "test" });
  await tally.start();
  await assert.rejects(tally.send("orders", 1, { headers: new Map([["a", "b"]]) as never }), /Object.fromEntries/);
});

// tests/clients/node/test_package.py sends these bodies, because only Python and Go compress.
import assert from "node:assert/strict";
import { test } from "node:test";
import { noDatabase, Tally } from "tallymq";
import { NODES, waitFor } from "./support.js";

test("a body above the size of a message is read if it has zstd, and is a dead letter if it has LZ4", async (t) => {
  const logs: string[] = [];
  const log = (text: string) => logs.push(text);
  const tally = new Tally({ service: "reader", nodes: NODES, database: noDatabase, logger: { warn: log, error: log } });
  t.after(() => tally.close());
  const sizes: Record<string, number> = {};
  tally.handle("compressed", ({ key, body }) => {
    sizes[key] = body.length;
  });
  await tally.start();
  const isRejected = () => /dead letter.*compress with that/.test(logs.join());
  await waitFor("all messages", () => Object.keys(sizes).length === 3 && isRejected());
  assert.deepEqual(sizes, { "small lz4": 1 << 20, "small zstd": 1 << 20, "large zstd": 16 << 20 });
});

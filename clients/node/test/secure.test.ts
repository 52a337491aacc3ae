// TLS and tokens, against a cluster with authorization.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Service } from "./support.js";

const read = (name: string) => readFileSync(`${process.env.TEST_CERTIFICATES}/${name}`);
const tls = { ca: read("ca.pem").toString(), cert: read("operator.pem"), key: read("operator-key.pem") };

test("certificates and a token open the cluster", async (t) => {
  const service = await Service.start(t, "driver", { tls, token: async () => `${process.env.TEST_TOKEN}\n` });
  await service.transaction((tx) => service.publish(tx, "a"));
  assert.deepEqual(await service.received(), ["a"]);
});

test("wrong credentials stop the start", async (t) => {
  const token = process.env.TEST_UNKNOWN_TOKEN;
  await assert.rejects(Service.start(t, "driver", { tls, token }), { code: "UNAUTHENTICATED" });
  for (const wrong of [true, false, { ca: tls.ca }]) {
    await assert.rejects(Service.start(t, "driver", { tls: wrong, timeoutMs: 1_000 }), /check `nodes` and `tls`/);
  }
});

// TLS and tokens, against a cluster with authorization.
import assert from "node:assert/strict";
import dns from "node:dns/promises";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import type { PeerCertificate } from "node:tls";
import { checkServerName, serverNameOf } from "../dist/broker/server-names.js";
import { proxy } from "./proxy.js";
import { NODES, Service, waitFor } from "./support.js";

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

test("TLS verifies the name, and not the address that it resolves to", async (t) => {
  // The certificates have the name localhost and the address 127.0.0.1.
  t.mock.method(dns, "lookup", async () => ["127.0.0.1", "127.0.0.2"].map((address) => ({ address, family: 4 })));
  const start = (name: string, timeoutMs?: number) => {
    const nodes = NODES.map((node) => node.replace("127.0.0.1", name));
    return Service.start(t, "driver", { nodes, tls, token: process.env.TEST_TOKEN, timeoutMs });
  };
  await assert.doesNotReject(start("localhost"));
  await assert.rejects(start("other.test", 3_000), /check `nodes` and `tls`/);
});

test("TLS verifies an address against the certificate's addresses", async (t) => {
  const start = async (host: string, timeoutMs?: number) => {
    const nodes = [(await proxy(t, host)).address];
    return Service.start(t, "driver", { nodes, tls, token: process.env.TEST_TOKEN, timeoutMs });
  };
  await assert.doesNotReject(start("127.0.0.1"));
  await assert.rejects(start("127.0.0.2", 3_000), /127\.0\.0\.2 is not in the cert's list/);

  const ofIpv6 = { subjectaltname: "IP Address:0:0:0:0:0:0:0:1", subject: {} } as PeerCertificate;
  assert.equal(checkServerName(serverNameOf("::1"), ofIpv6), undefined);
  assert.ok(checkServerName(serverNameOf("::2"), ofIpv6));
});

test("a function is asked again after its token is rejected", async (t) => {
  const stale: string[] = [];
  const token = () => stale.pop() ?? (process.env.TEST_TOKEN as string);
  const service = await Service.start(t, "driver", { tls, token });
  stale.push(process.env.TEST_UNKNOWN_TOKEN as string);
  await service.tally.send(service.topic, "a", { key: "k" });
  assert.deepEqual(await service.received(), ["a"]);
});

test("a token's file is read as people save it", async (t) => {
  const tokenFile = `${process.env.TEST_CERTIFICATES}/saved`;
  const key = process.env.TEST_TOKEN;
  const printed = `User: root\r\nAccess key:  ${key}\r\n`;
  for (const content of [`"${key}"`, printed, `{"access_key": "${key}"}`, `\ufeff${printed}`]) {
    writeFileSync(tokenFile, content);
    await assert.doesNotReject(Service.start(t, "driver", { tls, tokenFile }));
  }
  writeFileSync(tokenFile, printed + printed);
  await assert.rejects(Service.start(t, "driver", { tls, tokenFile }), /saved must hold one access key/);
  for (const mark of ["", "\ufeff"]) {
    writeFileSync(tokenFile, mark + printed, "utf16le");
    await assert.rejects(Service.start(t, "driver", { tls, tokenFile }), /saved is not UTF-8/);
  }
});

test("half-written files leave the last token and certificate in use", async (t) => {
  const tokenFile = `${process.env.TEST_CERTIFICATES}/token`;
  const certFile = `${process.env.TEST_CERTIFICATES}/current.pem`;
  writeFileSync(tokenFile, `\ufeff${process.env.TEST_TOKEN} \r\n`);
  writeFileSync(certFile, tls.cert);
  const service = await Service.start(t, "driver", { tls: { ca: tls.ca, key: tls.key, certFile }, tokenFile });
  writeFileSync(tokenFile, "");
  writeFileSync(certFile, tls.ca);
  await waitFor("both warnings", async () => {
    await service.tally.send(service.topic, "a", { key: "k" });
    return service.logs.length >= 2;
  });
  assert.match(service.logs.join(), /the last token stays/);
  assert.match(service.logs.join(), /does not match the key/);
});

test("a service without a producer's grant is ready again after a failure", async (t) => {
  let isFailing = false;
  const token = () => (isFailing ? assert.fail("no token") : (process.env.TEST_GUEST_TOKEN as string));
  const { tally } = await Service.start(t, "driver", { tls, token, topics: [] });
  isFailing = true;
  await waitFor("a problem", () => !tally.health().ready);
  isFailing = false;
  await waitFor("readiness", () => tally.health().ready);
});

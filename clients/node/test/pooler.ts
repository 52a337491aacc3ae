// Runs a service on each adapter while tests/clients/node restarts PostgreSQL behind PgBouncer.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { STACKS } from "./stacks.js";
import { Service, waitFor } from "./support.js";

const POOL_SIZE = 3;

async function ask(request: "stop" | "start"): Promise<void> {
  console.log(`${request} the database`);
  await once(process.stdin.resume(), "data");
  process.stdin.pause();
}

/** Returns once all connections of the pool have been in a transaction at the same time. */
async function fillPool(stack: string, service: Service): Promise<void> {
  let open = 0;
  const hold = () => {
    open++;
    return waitFor(`all connections of ${stack}`, () => open === POOL_SIZE);
  };
  await Promise.all(Array.from({ length: POOL_SIZE }, () => service.transaction(hold)));
}

test("each adapter keeps its pool through a restart behind a pooler", async (t) => {
  const services = new Map<string, Service>();
  const forAll = (step: typeof fillPool) => Promise.all([...services].map(([stack, service]) => step(stack, service)));
  for (const stack of [...STACKS, "drizzleWithoutOnClient"]) {
    const service = await Service.create(t, stack, { poolSize: POOL_SIZE }, POOL_SIZE);
    service.tally.handle(service.topic, ({ payload }, tx) => service.write(tx, payload));
    await service.tally.start();
    assert.equal(/onClient/.test(service.logs.join()), stack === "drizzleWithoutOnClient");
    services.set(stack, service);
  }
  await forAll(fillPool);

  await ask("stop");
  await forAll(async (stack, service) => {
    await service.tally.send(service.topic, "credit", { key: "k" });
    // Every connection is used, so that none is left for the pooler to close later.
    await Promise.all(
      Array.from({ length: POOL_SIZE }, () => assert.rejects(service.transaction((tx) => service.write(tx, "lost")))),
    );
    await waitFor(`a problem of ${stack}`, () => !service.tally.health().healthy);
  });

  await ask("start");
  await forAll(async (stack, service) => {
    await waitFor(`the credit of ${stack}`, async () => (await service.rows().catch(() => [])).length > 0);
    await fillPool(stack, service);
    assert.deepEqual(await service.rows(), ["credit"]);
  });
});

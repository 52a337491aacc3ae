// The start and the stop of a NestJS application. These tests run on each supported version of Nest.
import assert from "node:assert/strict";
import { test } from "node:test";
import { type DynamicModule, Injectable, type Provider, Scope } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { Test } from "@nestjs/testing";
import { Tally } from "tallymq";
import { TallyModule, type TallyModuleOptions } from "tallymq/nestjs";
import { latch, NODES, Service, waitFor } from "./support.js";

const IS_BEFORE_NEST_11 = Number(process.env.TEST_NEST) <= 10;

function messaging(service: Service, options: Partial<TallyModuleOptions> = {}): DynamicModule {
  const log = (text: string) => service.logs.push(text);
  const settings = {
    service: service.name,
    nodes: NODES,
    topics: [service.topic],
    database: service.stack.adapter,
    checkAfterMs: 3_600_000,
    logger: { warn: log, error: log },
  };
  return TallyModule.forRootAsync({ useFactory: () => ({ ...settings, ...options }) });
}

function hooks(useFactory: (tally: Tally) => object): Provider[] {
  return [{ provide: "hooks", inject: [Tally], useFactory }];
}

function start(parts: Omit<DynamicModule, "module">) {
  return NestFactory.createApplicationContext(
    { module: class App {}, ...parts },
    { logger: false, abortOnError: false },
  );
}

const PLACES: Record<string, (tally: DynamicModule, providers: Provider[]) => Omit<DynamicModule, "module">> = {
  "the root module": (tally, providers) => ({ imports: [tally], providers }),
  "an earlier module": (tally, providers) => ({ imports: [{ module: class Feature {}, providers }, tally] }),
  "a later global module": (tally, providers) => ({
    imports: [tally, { module: class Feature {}, global: true, providers }],
  }),
};

for (const [place, arrange] of Object.entries(PLACES)) {
  test(`handlers run only while a resource of ${place} is open`, async (t) => {
    const service = await Service.start(t);
    const events: string[] = [];
    const [begun, begin] = latch();
    await service.tally.send(service.topic, "a", { key: "k" });
    const providers = hooks((tally) => {
      const handle = async () => {
        events.push("handler begins");
        begin();
        await waitFor("the shutdown", () => !tally.health().ready);
        events.push("handler ends");
      };
      return {
        onModuleInit: () => tally.handle(service.topic, handle),
        async onApplicationBootstrap() {
          await tally.start();
          assert.match(tally.health().problems.join(), /^The handlers wait.*onApplicationBootstrap.*"early"/);
          events.push("opened");
        },
        onModuleDestroy: () => events.push("closed"),
      };
    });
    const app = await start(arrange(messaging(service), providers));
    await begun;
    await app.close();
    assert.deepEqual(events, ["opened", "handler begins", "handler ends", "closed"]);
    assert.deepEqual(service.logs, []);
  });
}

test("with early handlers, a start hook can wait for a message", async (t) => {
  const service = await Service.create(t);
  const [handled, handle] = latch();
  const providers = hooks((tally) => ({
    onModuleInit: () => tally.handle(service.topic, handle),
    onApplicationBootstrap: () => tally.send(service.topic, "a", { key: "k" }).then(() => handled),
  }));
  const app = await start({ imports: [messaging(service, { startHandlers: "early" })], providers });
  t.after(() => app.close());
  assert.equal(app.get(Tally).health().ready, true);
});

test("a process without handlers is ready, and publishes in its last hook", async (t) => {
  const service = await Service.create(t);
  const providers = hooks((tally) => ({
    // A start that looked at this handler would fail.
    onModuleInit: () => tally.handle("missing", () => {}),
    [IS_BEFORE_NEST_11 ? "beforeApplicationShutdown" : "onApplicationShutdown"]: () =>
      service.transaction((tx) => tally.publish(tx, service.topic, "goodbye", { key: "k" })),
  }));
  const app = await start({ imports: [messaging(service, { startHandlers: "never" })], providers });
  const { ready } = app.get(Tally).health();
  await app.close();
  await service.tally.start();
  assert.equal(ready, true);
  assert.deepEqual(await service.received(), ["goodbye"]);
});

test("the last request's message is decided before a pool that closes earlier than the client", {
  skip: IS_BEFORE_NEST_11,
}, async (t) => {
  const service = await Service.start(t);
  const { adapter } = service.stack;
  let isPoolOpen = true;
  const transaction: typeof adapter.transaction = (...parameters) =>
    isPoolOpen ? adapter.transaction(...parameters) : Promise.reject(new Error("The pool has ended."));
  const providers = hooks((tally) => ({
    beforeApplicationShutdown: () => service.transaction((tx) => tally.publish(tx, service.topic, "a", { key: "k" })),
    onApplicationShutdown: () => {
      isPoolOpen = false;
    },
  }));
  const app = await start({ imports: [messaging(service, { database: { ...adapter, transaction } })], providers });
  await app.close();
  assert.deepEqual(service.logs, []);
  assert.deepEqual(await service.received(), ["a"]);
});

test("a handler's missing topic fails the start, and so does a wrong value", async (t) => {
  const service = await Service.create(t);
  const providers = hooks((tally) => ({ onModuleInit: () => tally.handle("missing", () => {}) }));
  const imports = [messaging(service)];
  await assert.rejects(start({ imports, providers }), { code: "UNKNOWN_TOPIC" });
  await assert.rejects(start({ imports: [messaging(service, { startHandlers: "late" as never })] }), /`startHandlers`/);
});

test("a start hook that a request scope disables is a warning", async (t) => {
  const service = await Service.create(t);
  class User {}
  class Transfers {
    onModuleInit() {}
  }
  class Payments {}
  class Refunds extends Transfers {}
  Injectable({ scope: Scope.REQUEST })(User);
  Reflect.defineMetadata("design:paramtypes", [Tally, User], Transfers);
  Reflect.defineMetadata("design:paramtypes", [Tally, User], Payments);
  Reflect.defineMetadata("design:paramtypes", [Tally], Refunds);
  const app = await start({ imports: [messaging(service)], providers: [User, Transfers, Payments, Refunds] });
  await app.close();
  assert.equal(service.logs.length, 1);
  assert.match(service.logs.join(), /Transfers is request-scoped.*never calls its onModuleInit/);
});

test("two clients in one application each start their handlers, and hide none of its providers", async (t) => {
  const services = [await Service.create(t), await Service.create(t)];
  const clients: Tally[] = [];
  const imports = services.map((service) => {
    const useFactory = (tally: Tally) => clients.push(tally);
    const providers = [{ provide: service.name, inject: [Tally], useFactory }];
    return { module: class Feature {}, imports: [messaging(service)], providers };
  });
  const app = await start({ imports, providers: [{ provide: "hooks", useValue: "the application's" }] });
  t.after(() => app.close());
  for (const client of clients) assert.deepEqual(client.health().problems, []);
  assert.equal(app.get("hooks"), "the application's");
});

test("a stub can replace the client", async (t) => {
  const service = await Service.create(t);
  const stub = { publish: async () => {} };
  const imports = [messaging(service, { migrate: true })];
  const app = await Test.createTestingModule({ imports }).overrideProvider(Tally).useValue(stub).compile();
  await app.init();
  assert.equal(app.get(Tally), stub);
  await app.close();
});

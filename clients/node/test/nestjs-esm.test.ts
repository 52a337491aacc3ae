// An application that imports the ESM build of `@nestjs-cls/transactional`. It needs a process of its own, because the
// CommonJS build would remember the host of another test.
import assert from "node:assert/strict";
import { test } from "node:test";
import { NestFactory } from "@nestjs/core";
import { Tally } from "tallymq";
import { TallyModule } from "tallymq/nestjs";
import { NODES, Service } from "./support.js";

test("a host of the ESM build that is not joined stops the start", async (t) => {
  const { ClsModule } = await import("nestjs-cls");
  const { ClsPluginTransactional, NoOpTransactionalAdapter } = await import("@nestjs-cls/transactional");
  const service = await Service.create(t, "drizzle");
  const adapter = new NoOpTransactionalAdapter({ tx: service.stack.pool, disableWarning: true });
  const options = { service: service.name, nodes: NODES, topics: [service.topic], database: service.stack.adapter };
  const imports = [
    ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] }),
    TallyModule.forRootAsync({ useFactory: () => options }),
  ];
  const useFactory = (tally: Tally) => ({ onModuleInit: () => tally.handle(service.topic, () => {}) });
  const starting = NestFactory.createApplicationContext(
    { module: class App {}, imports, providers: [{ provide: "handlers", inject: [Tally], useFactory }] },
    { logger: false, abortOnError: false },
  );
  await assert.rejects(
    starting.then((app) => app.close()),
    /would not join.*`transactionHost`/,
  );
});

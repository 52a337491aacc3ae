// The NestJS module, with each library that offers `@Transactional()`.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { DynamicModule } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { ClsPluginTransactional, NoOpTransactionalAdapter, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { ClsModule } from "nestjs-cls";
import { RetryLater, Tally, typeormAdapter } from "tallymq";
import { TallyModule, type TallyModuleOptions } from "tallymq/nestjs";
import { DataSource, type EntityManager } from "typeorm";
import {
  addTransactionalDataSource,
  initializeTransactionalContext,
  runInTransaction,
  StorageDriver,
} from "typeorm-transactional";
import { DATABASE_URL, IS_POSTGRES, latch, NODES, Service, waitFor } from "./support.js";

type Configure = (source: DataSource, host: TransactionHost) => Partial<TallyModuleOptions<EntityManager>>;

async function startApplication(t: TestContext, service: Service, configure: Configure) {
  const source = await new DataSource({ type: IS_POSTGRES ? "postgres" : "mysql", url: DATABASE_URL }).initialize();
  t.after(() => source.isInitialized && source.destroy());
  const database: DynamicModule = {
    module: class Database {
      onApplicationShutdown = () => source.destroy();
    },
    global: true,
    providers: [{ provide: DataSource, useValue: source }],
    exports: [DataSource],
  };
  const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource });
  const imports = [
    database,
    ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] }),
    TallyModule.forRootAsync({
      inject: [DataSource, TransactionHost],
      useFactory: (source: DataSource, host: TransactionHost) => ({
        service: service.name,
        nodes: NODES,
        topics: [service.topic],
        database: typeormAdapter(source),
        ...configure(source, host),
      }),
    }),
  ];
  const app = await NestFactory.createApplicationContext(
    { module: class App {}, imports },
    { logger: false, abortOnError: false },
  );
  return { app, source, tally: app.get<Tally<EntityManager>>(Tally), host: app.get(TransactionHost) };
}

/** The first attempt credits, leaves a second credit behind, and fails. */
async function assertCreditsOnce(
  service: Service,
  tally: Tally<EntityManager>,
  credit: (label: string) => Promise<unknown>,
) {
  const [retried, retry] = latch();
  let late: Promise<unknown> | undefined;
  tally.handle(service.topic, async ({ attempt }) => {
    await credit(`attempt ${attempt}`);
    if (attempt > 1) return retry();
    late = retried.then(() => credit("late")).catch(String);
    throw new RetryLater("The mail server is busy.", 0);
  });
  await tally.send(service.topic, "a", { key: "k" });
  await waitFor("the credit", async () => (await service.rows()).includes("attempt 2"));
  assert.match(String(await late), /already (failed|released)/);
  assert.deepEqual(await service.rows(), ["attempt 2"]);
}

test("the module creates the tables, starts the client, and closes it before the pool", async (t) => {
  const service = await Service.create(t);
  await service.sql("DROP TABLE tallymq_txn");
  await assert.rejects(
    startApplication(t, service, () => ({})),
    /table of TallyMQ is missing/,
  );
  const { app, tally } = await startApplication(t, service, () => ({ migrate: true }));
  const [begun, begin] = latch();
  tally.handle(service.topic, async (_, tx) => {
    begin();
    await waitFor("the shutdown", () => /closed/.test(tally.health().problems.join()));
    await tx.query(`INSERT INTO ${service.name} VALUES ('finished')`);
  });
  await tally.send(service.topic, "a", { key: "k" });
  await begun;
  await app.close();
  assert.deepEqual(await service.rows(), ["finished"]);
});

test("a host that was not injected stops the start", async (t) => {
  const service = await Service.create(t);
  await assert.rejects(
    startApplication(t, service, () => ({ transactionHost: undefined })),
    /Add that class to `inject`/,
  );
});

test("the start warns that a host bypasses the guard for Drizzle", async (t) => {
  const service = await Service.create(t, "drizzle");
  const adapter = new NoOpTransactionalAdapter({ tx: service.stack.pool, disableWarning: true });
  const logs: string[] = [];
  const logger = { warn: (text: string) => logs.push(text), error: () => {} };
  const settings = { service: service.name, nodes: NODES, database: service.stack.adapter, logger };
  const imports = [
    ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] }),
    TallyModule.forRootAsync({
      inject: [TransactionHost],
      useFactory: (transactionHost) => ({ ...settings, transactionHost }),
    }),
  ];
  const app = await NestFactory.createApplicationContext({ module: class App {}, imports }, { logger: false });
  await app.close();
  assert.match(logs.join(), /bypass the adapter/);
});

test("a service of nestjs-cls joins the handler's transaction", async (t) => {
  const service = await Service.create(t);
  const { app, tally, host } = await startApplication(t, service, (_, transactionHost) => ({ transactionHost }));
  const credit = (label: string) =>
    host.withTransaction(() => (host.tx as EntityManager).query(`INSERT INTO ${service.name} VALUES ('${label}')`));
  await assertCreditsOnce(service, tally, credit).finally(() => app.close());
});

test("a service of typeorm-transactional joins the handler's transaction", async (t) => {
  const service = await Service.create(t);
  initializeTransactionalContext({ storageDriver: StorageDriver.AUTO });
  const { app, tally, source } = await startApplication(t, service, (source) => ({
    database: typeormAdapter(addTransactionalDataSource(source), { runInTransaction }),
  }));
  const credit = (label: string) =>
    runInTransaction(() => source.manager.query(`INSERT INTO ${service.name} VALUES ('${label}')`));
  await assertCreditsOnce(service, tally, credit).finally(() => app.close());
});

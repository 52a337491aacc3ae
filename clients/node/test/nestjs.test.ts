// The NestJS module, with each library that offers `@Transactional()`.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type DynamicModule, Logger } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { ClsPluginTransactional, type TransactionalAdapter, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import type { Knex } from "knex";
import { ClsModule } from "nestjs-cls";
import { Decline, type Message, RetryLater, Tally, typeormAdapter } from "tallymq";
import { TallyModule, type TallyModuleOptions } from "tallymq/nestjs";
import { DataSource, type EntityManager } from "typeorm";
import {
  addTransactionalDataSource,
  deleteDataSourceByName,
  initializeTransactionalContext,
  Propagation,
  runInTransaction,
  runOnTransactionRollback,
  StorageDriver,
} from "typeorm-transactional";
import { Starter } from "./starter.js";
import { DATABASE_URL, IS_POSTGRES, latch, NODES, Service, SLEEP, waitFor } from "./support.js";

type Configure = (source: DataSource, host: TransactionHost) => Partial<TallyModuleOptions<EntityManager>>;

function loggerOf({ logs }: Service) {
  const log = (text: string) => logs.push(text);
  return { warn: log, error: log };
}

async function startApplication(t: TestContext, service: Service, configure: Configure, defaultTxOptions = {}) {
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
  const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource, defaultTxOptions });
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
        logger: loggerOf(service),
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

function makeTransactional(t: TestContext, source: DataSource): DataSource {
  initializeTransactionalContext({ storageDriver: StorageDriver.AUTO });
  t.after(() => deleteDataSourceByName("default"));
  return addTransactionalDataSource(source);
}

/** Starts an application whose host opens the transactions of Drizzle or Knex. */
async function startWithHost(service: Service, onModuleInit?: (tally: Tally) => void, isJoined = true) {
  const db = service.stack.pool as { transaction(work: (tx: unknown) => Promise<unknown>): Promise<unknown> };
  const adapter: TransactionalAdapter<unknown, unknown, object> = {
    connection: {},
    optionsFactory: () => ({
      getFallbackInstance: () => db,
      wrapWithTransaction: (_, work, setTx) =>
        db.transaction((tx) => {
          setTx(tx);
          return work();
        }),
    }),
  };
  const imports = [
    ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] }),
    TallyModule.forRootAsync({
      inject: [TransactionHost],
      useFactory: (transactionHost) => ({
        service: service.name,
        nodes: NODES,
        topics: [service.topic],
        database: service.stack.adapter,
        logger: loggerOf(service),
        ...(isJoined && { transactionHost }),
      }),
    }),
  ];
  const useFactory = (tally: Tally) => ({ onModuleInit: () => onModuleInit?.(tally) });
  return NestFactory.createApplicationContext(
    { module: class App {}, imports, providers: [{ provide: "handlers", inject: [Tally], useFactory }] },
    { logger: false, abortOnError: false },
  );
}

/** One attempt throws, and one exceeds its time limit in a statement. Each credits, and leaves another credit behind. */
async function assertCreditsOnce(service: Service, tally: Tally, runInService: (text: string) => Promise<unknown>) {
  const credit = (label: string) => runInService(`INSERT INTO ${service.name} VALUES ('${label}')`);
  const [resumed, resume] = latch();
  const late: Promise<unknown>[] = [];
  const handle = async ({ attempt }: Message) => {
    if (attempt > 2) return credit("retried");
    late.push(resumed.then(() => credit("late")).catch(String));
    await credit("failed");
    if (attempt === 1) throw new RetryLater("The mail server is busy.", 0);
    return runInService(SLEEP);
  };
  tally.handle(service.topic, handle, { timeoutMs: 1_000 });
  await tally.send(service.topic, "a", { key: "k" });
  await waitFor("the credit", async () => (await service.rows()).includes("retried"));
  resume();
  for (const error of await Promise.all(late)) assert.match(String(error), /already (ended|released)/);
  assert.deepEqual(await service.rows(), ["retried"]);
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
    await waitFor("the shutdown", () => !tally.health().ready);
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

test("a service's late write through a host's Drizzle transaction is refused", async (t) => {
  const service = await Service.create(t, "drizzle");
  const app = await startWithHost(service);
  const host = app.get(TransactionHost);
  const run = (text: string) => host.withTransaction(() => service.sql(text, host.tx));
  await assertCreditsOnce(service, app.get(Tally), run).finally(() => app.close());
});

test("without transactionHost, only a handler that calls a service of Drizzle fails", async (t) => {
  const service = await Service.create(t, "drizzle");
  const app = await startWithHost(service, (tally) => tally.handle(service.topic, handle), false);
  function handle({ payload }: Message<string>, tx: unknown) {
    if (payload === "passes") return service.write(tx, payload);
    const host = app.get(TransactionHost);
    return host.withTransaction(() => service.write(host.tx, payload));
  }
  for (const label of ["calls", "passes"]) await app.get(Tally).send(service.topic, label, { key: label });
  const isRefused = () => /second transaction.*`transactionHost`/.test(service.logs.join());
  await waitFor("both", async () => isRefused() && (await service.rows()).length > 0).finally(() => app.close());
  assert.deepEqual(await service.rows(), ["passes"]);
});

test("a handler's own rollback of a host's Knex transaction makes a dead letter", async (t) => {
  const service = await Service.create(t, "knex");
  const app = await startWithHost(service);
  const tally = app.get<Tally<Knex.Transaction>>(Tally);
  for (const label of ["a", "last"]) await tally.send(service.topic, label, { key: "k" });
  tally.handle(service.topic, async ({ payload }, trx) => {
    await service.write(trx, payload);
    if (payload === "last") return;
    await trx.rollback();
    await service.sql("SELECT 1");
  });
  await waitFor("the last row", async () => (await service.rows()).includes("last")).finally(() => app.close());
  assert.deepEqual(await service.rows(), ["last"]);
  assert.match(service.logs.join(), /dead letter.*has ended its transaction/);
});

for (const stack of ["knex", "drizzle"]) {
  test(`\`send\` is refused in a host's ${stack} transaction, and not in a context that outlives it`, async (t) => {
    const service = await Service.create(t, stack);
    const app = await startWithHost(service);
    const tally = app.get(Tally);
    const host = app.get(TransactionHost);
    const [ended, noteEnd] = latch();
    let later: Promise<unknown> | undefined;
    const joined = async () => {
      await tally.send(service.topic, "plain").catch(String);
      later = ended.then(() => tally.send(service.topic, "later", { key: "k" }));
    };
    try {
      await assert.rejects(
        host.withTransaction(() => host.withTransaction(joined)),
        /`immediate: true`/,
      );
      noteEnd();
      assert.equal(typeof (await later), "string");
    } finally {
      await app.close();
    }
  });
}

test("a service of nestjs-cls joins the handler's transaction", async (t) => {
  const service = await Service.create(t);
  const { app, tally, host } = await startApplication(t, service, (_, transactionHost) => ({ transactionHost }));
  const run = (text: string) => host.withTransaction(() => (host.tx as EntityManager).query(text));
  await assertCreditsOnce(service, tally, run).finally(() => app.close());
});

test("a service of typeorm-transactional joins the handler's transaction", async (t) => {
  const service = await Service.create(t);
  const { app, tally, source } = await startApplication(t, service, (source) => ({
    database: typeormAdapter(makeTransactional(t, source), { runInTransaction }),
  }));
  const run = (text: string) => runInTransaction(() => source.manager.query(text));
  await assertCreditsOnce(service, tally, run).finally(() => app.close());
});

test("a Decline in a joined service rolls its work back, and answers the saga", async (t) => {
  const service = await Service.create(t);
  const { app, tally, host } = await startApplication(t, service, (_, transactionHost) => ({ transactionHost }));
  await service.tally.start();
  const starter = await Starter.start(t, service);
  const reserve = async () => {
    await (host.tx as EntityManager).query(`INSERT INTO ${service.name} VALUES ('reserved')`);
    throw new Decline("sold out");
  };
  tally.handle(service.topic, () => host.withTransaction(reserve), { sagaParticipant: true });
  const reply = await starter.ask("a", "action").finally(() => app.close());
  assert.deepEqual(reply, { outcome: "declined", detail: "sold out" });
  assert.deepEqual(await service.rows(), []);
});

for (const setting of ["transactionHost", "runInTransaction"]) {
  test(`without ${setting}, only a handler that calls a service of TypeORM fails`, async (t) => {
    const service = await Service.create(t);
    const { app, tally, source, host } = await startApplication(t, service, () => ({ mode: "test" }));
    if (setting === "runInTransaction") makeTransactional(t, source);
    const nothing = async () => {};
    tally.handle("calls", () =>
      setting === "transactionHost" ? host.withTransaction(nothing) : runInTransaction(nothing),
    );
    tally.handle("passes", (_, tx) => tx.transaction(nothing));
    await assert.rejects(tally.testing().deliver("calls", "a"), new RegExp(`second transaction.*${setting}`));
    await tally.testing().deliver("passes", "a");
    await app.close();
  });

  test(`with ${setting}, \`send\` is refused inside a service's transaction, and not after it`, async (t) => {
    const service = await Service.create(t);
    const { app, tally, host } = await startApplication(t, service, (source, transactionHost) =>
      setting === "transactionHost"
        ? { transactionHost, mode: "test" }
        : { database: typeormAdapter(makeTransactional(t, source), { runInTransaction }), mode: "test" },
    );
    const transact = (work: () => Promise<unknown>) =>
      setting === "transactionHost" ? host.withTransaction(work) : runInTransaction(work);
    const [committed, noteCommit] = latch();
    let later: Promise<unknown> | undefined;
    const joined = async () => {
      await assert.rejects(tally.send("mails", "plain"), /`immediate: true`/);
      await tally.send("mails", "immediate", { immediate: true });
      later = committed.then(() => tally.send("mails", "later"));
    };
    await assert.rejects(
      transact(() => transact(joined)),
      /`immediate: true`/,
    );
    noteCommit();
    await later;
    const payloads = (await tally.testing().published()).map(({ payload }) => payload);
    await app.close();
    assert.deepEqual(payloads, ["immediate", "later"]);
  });
}

test("a host's transaction does not commit after a caught publish on the pool", async (t) => {
  const service = await Service.create(t);
  const { app, tally, host, source } = await startApplication(t, service, (_, transactionHost) => ({
    transactionHost,
  }));
  const pay = async () => {
    await (host.tx as EntityManager).query(`INSERT INTO ${service.name} VALUES ('debit')`);
    await assert.rejects(tally.publish(source.manager, service.topic, "a", { key: "k" }), /needs an open transaction/);
  };
  await assert.rejects(
    host.withTransaction(pay).finally(() => app.close()),
    /needs an open transaction/,
  );
  assert.deepEqual(await service.rows(), []);
});

test("a service that asks for a transaction of its own is refused in a handler", async (t) => {
  const service = await Service.create(t);
  const { app, tally } = await startApplication(t, service, (source) => ({
    database: typeormAdapter(makeTransactional(t, source), { runInTransaction }),
    mode: "test",
  }));
  for (const propagation of [Propagation.REQUIRES_NEW, Propagation.NESTED]) {
    tally.handle(propagation, () => runInTransaction(async () => {}, { propagation }));
    await assert.rejects(tally.testing().deliver(propagation, "a"), /second transaction/);
  }
  await app.close();
});

test("a failed handler's unawaited transaction of its own commits", async (t) => {
  const service = await Service.create(t);
  const { app, tally, source } = await startApplication(t, service, (source) => ({
    database: typeormAdapter(makeTransactional(t, source), { runInTransaction }),
    mode: "test",
  }));
  const [failed, fail] = latch();
  let audit: Promise<unknown> | undefined;
  const write = async () => {
    await failed;
    await source.manager.query(`INSERT INTO ${service.name} VALUES ('audit')`);
  };
  const handle = () => {
    audit = runInTransaction(write, { propagation: Propagation.REQUIRES_NEW });
    throw new Error("no funds");
  };
  tally.handle(service.topic, handle, { allowNewTransactions: true });
  await assert.rejects(tally.testing().deliver(service.topic, "a"), /no funds/);
  fail();
  await audit?.finally(() => app.close());
  assert.deepEqual(await service.rows(), ["audit"]);
});

test("a transaction in a failed handler's rollback hook commits", async (t) => {
  const service = await Service.create(t);
  const { app, tally, source } = await startApplication(t, service, (source) => ({
    database: typeormAdapter(makeTransactional(t, source), { runInTransaction }),
    mode: "test",
  }));
  const write = () => source.manager.query(`INSERT INTO ${service.name} VALUES ('audit')`);
  let audit: Promise<unknown> | undefined;
  tally.handle(service.topic, () => {
    runOnTransactionRollback(() => {
      audit = runInTransaction(write, { propagation: Propagation.REQUIRES_NEW });
    });
    throw new Error("no funds");
  });
  await assert.rejects(tally.testing().deliver(service.topic, "a"), /no funds/);
  await waitFor("the hook", () => audit !== undefined);
  await audit?.finally(() => app.close());
  assert.deepEqual(await service.rows(), ["audit"]);
});

test("a host with default options logs no warning for a message", async (t) => {
  const service = await Service.create(t);
  const configure: Configure = (_, transactionHost) => ({ transactionHost, mode: "test" });
  const { app, tally } = await startApplication(t, service, configure, { isolationLevel: "READ COMMITTED" });
  const warn = t.mock.method(Logger.prototype, "warn");
  tally.handle(service.topic, () => {});
  await tally.testing().deliver(service.topic, "a");
  await app.close();
  assert.equal(warn.mock.callCount(), 0);
});

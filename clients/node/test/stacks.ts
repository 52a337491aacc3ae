// Each driver and ORM as an application sets it up. They are loaded on demand, because all of them take a second.
import assert from "node:assert/strict";
import type { Sql } from "postgres";
import {
  type Adapter,
  drizzleAdapter,
  knexAdapter,
  kyselyAdapter,
  mysql2Adapter,
  pgAdapter,
  prisma8Adapter,
  prismaAdapter,
  sequelizeAdapter,
  typeormAdapter,
} from "tallymq";

/** Prisma 8 has its own project, so that building the package installs one Prisma. This is the path of its module. */
export const PRISMA_8 = process.env.TEST_PRISMA_8;
export const STACKS = PRISMA_8
  ? ["prisma8"]
  : ["driver", "drizzle", "knex", "kysely", "prisma", "sequelize", "typeorm"];
/** Further set-ups on PostgreSQL, each with a fault that its adapter must cover. */
export const VARIANTS = PRISMA_8 ? [] : ["drizzleWithoutOnClient", "postgresJs", "postgresJs3", "oldKysely"];

/** `Tx` is hidden, so that one test serves all. */
export interface Stack {
  adapter: Adapter<unknown>;
  /** What an application might pass by mistake in place of a transaction. */
  pool: unknown;
  /** The ORM's own transaction, where the adapter's differs from it. */
  transaction?: (work: (tx: unknown) => Promise<unknown>) => Promise<unknown>;
  /** The ORM's own nested transaction. */
  nest?: (tx: unknown, work: (tx: unknown) => Promise<unknown>) => Promise<unknown>;
  /** The ORM's own read-only transaction, if it has an option for that. */
  readOnly?: (work: (tx: unknown) => Promise<unknown>) => Promise<unknown>;
  close(): Promise<unknown>;
}

/** Takes a URL that begins with `postgresql:` or `mysql:`. */
export function open(name: string, url: string, poolSize = 10): Promise<Stack> {
  const variants = { drizzleWithoutOnClient, postgresJs, postgresJs3, oldKysely };
  const opener = { driver, drizzle, knex, kysely, prisma, prisma8, sequelize, typeorm, ...variants }[name];
  if (!opener) throw new Error(`There is no stack ${name}.`);
  return opener(url, poolSize);
}

/** Runs SQL without parameters, and returns its rows if it has any. */
export async function run(stack: Stack, tx: unknown, text: string): Promise<Record<string, unknown>[]> {
  const strings = Object.assign([text], { raw: [text] });
  return (await stack.adapter.query(tx, { text, strings, values: [] })) as Record<string, unknown>[];
}

function stackOf<Tx>(adapter: Adapter<Tx>, pool: unknown, close: () => Promise<unknown>): Stack {
  return { adapter, pool, close };
}

/** Only Prisma 8 needs the declared columns, and CI runs few suites on it. So the other tests check them here. */
function checkingColumns<Tx>(adapter: Adapter<Tx>): Adapter<Tx> {
  return {
    ...adapter,
    async query(tx, statement) {
      const rows = await adapter.query(tx, statement);
      const [first] = statement.columns?.length ? (rows as object[]) : [];
      if (first) assert.deepEqual(Object.keys(first), statement.columns);
      return rows;
    },
  };
}

const nest: Stack["nest"] = (tx, work) => (tx as { transaction(run: typeof work): Promise<unknown> }).transaction(work);

const READ_ONLY = { accessMode: "read only", isolationLevel: "repeatable read" } as const;

const isPostgres = (url: string) => url.startsWith("postgresql:");

async function pgPool(connectionString: string, max: number) {
  const { Pool } = await import("pg");
  const pool = new Pool({ connectionString, max });
  return pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
}

async function mysqlPool(uri: string, connectionLimit: number) {
  return (await import("mysql2/promise")).createPool({ uri, connectionLimit });
}

async function driver(url: string, size: number): Promise<Stack> {
  if (isPostgres(url)) {
    const pool = await pgPool(url, size);
    return stackOf(checkingColumns(pgAdapter(pool)), pool, () => pool.end());
  }
  const pool = await mysqlPool(url, size);
  return stackOf(mysql2Adapter(pool), pool, () => pool.end());
}

async function drizzle(url: string, size: number): Promise<Stack> {
  const { sql } = await import("drizzle-orm");
  if (isPostgres(url)) {
    const pool = await pgPool(url, size);
    const { drizzle } = await import("drizzle-orm/node-postgres");
    const db = drizzle(pool);
    const adapter = drizzleAdapter(db, sql, { onClient: (client) => drizzle(client) });
    return {
      ...stackOf(adapter, db, () => pool.end()),
      nest,
      transaction: (work) => db.transaction(work),
      readOnly: (work) => db.transaction(work, READ_ONLY),
    };
  }
  const pool = await mysqlPool(url, size);
  const db = (await import("drizzle-orm/mysql2")).drizzle(pool);
  return {
    ...stackOf(drizzleAdapter(db, sql), db, () => pool.end()),
    transaction: (work) => db.transaction(work),
    nest,
    readOnly: (work) => db.transaction(work, READ_ONLY),
  };
}

async function drizzleWithoutOnClient(url: string, size: number): Promise<Stack> {
  const { sql } = await import("drizzle-orm");
  const db = (await import("drizzle-orm/node-postgres")).drizzle(await pgPool(url, size));
  return { ...stackOf(drizzleAdapter(db, sql), db, () => db.$client.end()), nest };
}

function postgresJs(url: string, size: number): Promise<Stack> {
  return drizzleOnPostgresJs("postgres", url, size);
}

function postgresJs3(url: string, size: number): Promise<Stack> {
  return drizzleOnPostgresJs("postgres-3", url, size);
}

async function drizzleOnPostgresJs(packageName: string, url: string, max: number): Promise<Stack> {
  const { sql } = await import("drizzle-orm");
  const { default: postgres } = await import(packageName);
  const client: Sql = postgres(url, { max, prepare: false, backoff: () => 0 });
  const db = (await import("drizzle-orm/postgres-js")).drizzle({ client });
  return { ...stackOf(drizzleAdapter(db, sql), db, () => db.$client.end({ timeout: 0 })), nest };
}

async function knex(connection: string, max: number): Promise<Stack> {
  const client = isPostgres(connection) ? "pg" : "mysql2";
  // Knex logs to stdout, which carries the conformance suite's events.
  const log = { warn: console.error, error: console.error };
  const db = (await import("knex")).default({ client, connection, pool: { min: 0, max }, log });
  return {
    ...stackOf(knexAdapter(db), db, () => db.destroy()),
    nest,
    readOnly: (work) => db.transaction(work, { readOnly: true }),
  };
}

async function sequelize(url: string, max: number): Promise<Stack> {
  const db = new (await import("sequelize")).Sequelize(url, { pool: { max }, logging: false });
  return {
    ...stackOf(sequelizeAdapter(db), db, () => db.close()),
    nest: (tx, work) => db.transaction({ transaction: tx as never }, work),
    readOnly: (work) => db.transaction({ readOnly: true }, work),
  };
}

async function oldKysely(url: string, size: number): Promise<Stack> {
  const { Kysely, PostgresDialect, sql } = await import("kysely-0.27");
  const db = new Kysely({ dialect: new PostgresDialect({ pool: await pgPool(url, size) }) });
  return stackOf(kyselyAdapter(db, sql), db, () => db.destroy());
}

async function kysely(url: string, size: number): Promise<Stack> {
  const { Kysely, MysqlDialect, PostgresDialect, sql } = await import("kysely");
  const dialect = isPostgres(url)
    ? new PostgresDialect({ pool: await pgPool(url, size) })
    : new MysqlDialect({ pool: (await mysqlPool(url, size)).pool as never });
  const db = new Kysely({ dialect });
  return {
    ...stackOf(kyselyAdapter(db, sql), db, () => db.destroy()),
    transaction: (work) => db.transaction().execute(work),
    readOnly: (work) => db.transaction().setAccessMode("read only").setIsolationLevel("repeatable read").execute(work),
  };
}

async function prisma(url: string, size: number): Promise<Stack> {
  if (isPostgres(url)) {
    const { PrismaPg } = await import("@prisma/adapter-pg");
    const { PrismaClient } = await import("./generated/postgresql/client.js");
    const client = new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max: size }) });
    return stackOf(prismaAdapter(client), client, () => client.$disconnect());
  }
  const { PrismaMariaDb } = await import("@prisma/adapter-mariadb");
  const { PrismaClient } = await import("./generated/mysql/client.js");
  const { hostname, port, username, pathname } = new URL(url);
  const pool = {
    host: hostname,
    port: Number(port),
    user: username,
    database: pathname.slice(1),
    connectionLimit: size,
  };
  const client = new PrismaClient({ adapter: new PrismaMariaDb(pool, { useTextProtocol: true }) });
  return stackOf(prismaAdapter(client), client, () => client.$disconnect());
}

export async function prisma8(url: string, size: number, timeoutMs?: number): Promise<Stack> {
  const db = (await import(PRISMA_8 as string)).connect(url, size, timeoutMs);
  const adapter = prisma8Adapter<typeof db>(db);
  const query: typeof adapter.query = async (tx, statement) => {
    if ("columns" in statement) return adapter.query(tx, statement);
    // The tests' own statements declare no columns. Prisma returns all of them for a plan that only counts rows.
    return await tx.query(
      tx.raw
        .sql(statement.strings, ...statement.values)
        .affectedCount()
        .build(),
    );
  };
  return { ...stackOf({ ...adapter, query }, db, () => db.close()), nest };
}

async function typeorm(url: string, poolSize: number): Promise<Stack> {
  const { DataSource } = await import("typeorm");
  const source = await new DataSource({ type: isPostgres(url) ? "postgres" : "mysql", url, poolSize }).initialize();
  return {
    ...stackOf(typeormAdapter(source), source.manager, () => source.destroy()),
    nest,
    transaction: (work) => source.transaction(work),
  };
}

import { check } from "../common/settings.js";
import type { Adapter } from "./adapter.js";
import { LEVELS } from "./prisma.js";

const TEXT = { codecId: "pg/text@1", nullable: true } as const;

interface Buildable {
  build(): unknown;
}

interface Transaction {
  readonly raw: {
    sql(
      strings: TemplateStringsArray,
      ...values: string[]
    ): { returnsRow(columns: Record<string, typeof TEXT>): Buildable; affectedCount(): Buildable };
  };
  query(plan: never): PromiseLike<unknown>;
  execute(plan: never): PromiseLike<unknown>;
}

interface Client<Tx> {
  transaction(
    work: (tx: Tx) => Promise<void>,
    options: { timeout: null; isolationLevel?: (typeof LEVELS)[keyof typeof LEVELS] },
  ): Promise<unknown>;
}

/** Adapts a client of Prisma 8, from `@prisma/orm-postgres`. A transaction is the argument of `db.transaction`'s callback. */
export function prisma8Adapter<Tx extends Transaction>(db: Client<Tx>): Adapter<Tx> {
  check("raw" in Object(db), "`prisma8Adapter` needs a client of Prisma 8. For a `PrismaClient`, use `prismaAdapter`.");
  return {
    discardsBy: "termination",
    async query(tx, { strings, values, columns }) {
      const statement = tx.raw.sql(strings, ...values);
      if (!columns) return await tx.execute(statement.affectedCount().build() as never);
      const row = Object.fromEntries(columns.map((name) => [name, TEXT]));
      return await tx.query(statement.returnsRow(row).build() as never);
    },
    // The timeout that the application has chosen for its requests would fail a slow handler.
    transaction: (work, isolation) =>
      db.transaction(work, isolation ? { timeout: null, isolationLevel: LEVELS[isolation] } : { timeout: null }),
  };
}

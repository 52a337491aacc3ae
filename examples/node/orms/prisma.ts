// Prisma cannot join a transaction, so it opens the transaction, and TallyMQ's statements run through it.
import { PrismaPg } from "@prisma/adapter-pg";
import type { Pool } from "pg";
import type { Database } from "../src/tallymq/index.js";
import { type Prisma, PrismaClient } from "./generated/client.js";

export function database(pool: Pool): Database<Prisma.TransactionClient> {
  const prisma = new PrismaClient({ adapter: new PrismaPg(pool), log: [{ level: "error", emit: "event" }] });
  // Prisma itself refuses a query that comes after the commit, but nobody may be awaiting that error.
  prisma.$on("error", ({ message }) => message.includes("Transaction API error") && console.error(message));
  const options = { isolationLevel: "ReadCommitted", maxWait: 10_000, timeout: 600_000 } as const;
  return (work) => prisma.$transaction((tx) => work(tx, (...query) => tx.$queryRawUnsafe(...query)), options);
}

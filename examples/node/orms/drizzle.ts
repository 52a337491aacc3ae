// Drizzle runs on the transaction's connection.
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Pool } from "pg";
import { type Database, postgres } from "../src/tallymq/index.js";

export function database(pool: Pool): Database<NodePgDatabase> {
  return (work) => postgres(pool)((client, sql) => work(drizzle(client), sql));
}

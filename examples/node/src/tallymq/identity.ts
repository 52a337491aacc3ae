// Tells a transaction's database, or its successor after a failover, from a copy. See docs/table-sql.md.
import xxhash from "xxhash-wasm";
import type { Check } from "./broker.js";
import type { Sql } from "./database.js";

const IDENTIFY = `SELECT current_database() || '.' || relnamespace::regnamespace::text AS name,
    (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint::text AS server
  FROM pg_class WHERE oid = 'tallymq_txn'::regclass`;
const RECORD_SERVER = `INSERT INTO tallymq_relay (producer_group, owner, token, until_ms)
  SELECT CONCAT('server ', LEFT(id, 16), ' ', RIGHT(id, 16)), 'server', now_ms, now_ms
  FROM (SELECT CAST($1 AS CHAR(32)) AS id, EXTRACT(EPOCH FROM clock_timestamp()) * 1000 AS now_ms) AS given
  ON CONFLICT (producer_group) DO UPDATE SET until_ms = excluded.until_ms`;
const MAY_DECIDE = `SELECT 1 FROM (
    SELECT CAST($1 AS CHAR(32)) AS own, CAST($2 AS CHAR(32)) AS named, CAST($3 AS DECIMAL(19)) AS prepared_ms
  ) AS given
  WHERE named IN ('', own)
    OR EXISTS (SELECT 1 FROM tallymq_txn WHERE txn_id = $4 AND state = 1)
    OR EXISTS (SELECT 1 FROM tallymq_relay WHERE producer_group = CONCAT('adopted ', named) AND until_ms >= prepared_ms)
    OR LEFT(named, 16) = LEFT(own, 16) AND EXISTS (
      SELECT 1 FROM tallymq_relay AS former
      WHERE former.producer_group = CONCAT('server ', LEFT(named, 16), ' ', RIGHT(named, 16))
        AND former.until_ms >= prepared_ms - 300000
        AND NOT EXISTS (SELECT 1 FROM tallymq_relay
          WHERE owner = 'server' AND token > former.until_ms AND token <= prepared_ms)
        AND NOT EXISTS (SELECT 1 FROM tallymq_relay
          WHERE producer_group = CONCAT('server ', LEFT(own, 16), ' ', RIGHT(own, 16)) AND token <= former.until_ms))`;
const RECORD_FOREIGN = `INSERT INTO tallymq_relay (producer_group, owner, token, until_ms)
  SELECT CONCAT('foreign ', CAST($1 AS CHAR(16)), ' ', CAST($2 AS CHAR(32))), 'foreign', now_ms, now_ms
  FROM (SELECT EXTRACT(EPOCH FROM clock_timestamp()) * 1000 AS now_ms) AS given
  ON CONFLICT (producer_group) DO UPDATE SET until_ms = excluded.until_ms`;

const { h64ToString } = await xxhash();

/** Returns the id of the transaction's database. */
export async function identify(sql: Sql): Promise<string> {
  const [row] = await sql<{ name: string; server: string }>(IDENTIFY);
  if (!row) throw new Error("the table tallymq_txn is missing");
  return h64ToString(row.name) + h64ToString(row.server);
}

export async function recordServer(sql: Sql): Promise<void> {
  await sql(RECORD_SERVER, await identify(sql));
}

/** Returns whether this database can answer the check. If not, it leaves a note for an operator's adopt command. */
export async function mayDecide(sql: Sql, group: string, check: Check): Promise<boolean> {
  const rows = await sql(MAY_DECIDE, await identify(sql), check.database, check.prepareTimeMs, check.id);
  if (rows.length === 0) await sql(RECORD_FOREIGN, h64ToString(group), check.database);
  return rows.length > 0;
}

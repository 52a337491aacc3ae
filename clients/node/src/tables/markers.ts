// The rows of tallymq_txn. A marker (state 1) records that the application's work has committed. A fence row (state 2)
// has taken a marker's key, so that the marker can no longer be inserted.
import { join, randomId, type Session, sql } from "./sql.js";

/** Returns the ids that have a marker, as the transaction's isolation shows them. It waits for no lock. */
export async function selectMarkers(db: Session, ids: readonly string[]): Promise<Set<string>> {
  const query = sql`SELECT txn_id FROM tallymq_txn WHERE state = 1 AND txn_id IN (${db.ids(ids)})`;
  return new Set(await db.column(query, "txn_id"));
}

/** Returns the ids that have a committed marker. The result counts only once this transaction has committed. */
export async function findMarkers(db: Session, ids: readonly string[]): Promise<Set<string>> {
  const found = await selectMarkers(db, ids);
  if (found.size > 0) await awaitReplicaAtCommit(db);
  return found;
}

/**
 * Fences the ids that have no marker, and returns for each id whether it has one. It waits for open transactions. The
 * result counts only once this transaction has committed.
 */
export async function fence(db: Session, ids: readonly string[]): Promise<Map<string, boolean>> {
  // Sorted, so that concurrent inserts of overlapping ids cannot deadlock.
  await insertFences(db, ids.toSorted());
  await awaitReplicaAtCommit(db);
  const rows = await db.rows(
    sql`SELECT txn_id, ${db.text(sql`state`)} AS a FROM tallymq_txn WHERE txn_id IN (${db.ids(ids)})`,
    ["txn_id", "a"],
  );
  return new Map(rows.map(([id = "", state]) => [id, state === "1"]));
}

export async function deleteRows(db: Session, ids: readonly string[]): Promise<void> {
  if (db.isPostgres || ids.length === 1) {
    await db.run(sql`DELETE FROM tallymq_txn WHERE txn_id IN (${db.ids(ids)})`);
    return;
  }
  // For a list, MariaDB also waits for neighbouring rows of open transactions. A join looks up each key by itself.
  const given = ids.map((id) => sql`SELECT CONVERT(${id} USING ascii) COLLATE ascii_bin AS id`);
  await db.run(sql`
    DELETE gone FROM (${join(given, " UNION ALL ")}) AS given
    STRAIGHT_JOIN tallymq_txn AS gone FORCE INDEX (PRIMARY) ON gone.txn_id = given.id`);
}

export async function insertFences(db: Session, ids: readonly string[]): Promise<void> {
  const rows = ids.map((id) => sql`(${db.id(id)}, 2, ${db.clock})`);
  const keepOld = db.isPostgres ? sql`ON CONFLICT (txn_id) DO NOTHING` : sql`ON DUPLICATE KEY UPDATE state = state`;
  await db.run(sql`INSERT INTO tallymq_txn (txn_id, state, created_ms) VALUES ${rows} ${keepOld}`);
}

/**
 * Makes COMMIT wait until a synchronous replica has all that the transaction has read, by a throwaway write. After a
 * restart, a primary can show commits that a failover would still lose.
 */
export async function awaitReplicaAtCommit(db: Session): Promise<void> {
  const unused = [randomId()];
  await insertFences(db, unused);
  await deleteRows(db, unused);
}

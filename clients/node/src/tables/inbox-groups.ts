// Finds out which consumer groups have applied a topic's messages in this database.
import type { Database } from "./database.js";
import { Fragment, type Session, sql } from "./sql.js";

/**
 * Returns a group with inbox rows of the topic, or undefined if `group` has such a row itself or no other group has one.
 * The inbox has no index by topic, so this may read the whole table. It locks no row.
 *
 * @param ignored - the groups that do not count
 * @param limitMs - after this time, the server fails the statement
 */
export async function selectOtherGroup(
  db: Session,
  { isMariaDb }: Pick<Database<unknown>, "isMariaDb">,
  { topic, group }: { topic: string; group: string },
  ignored: readonly string[],
  limitMs: number,
): Promise<string | undefined> {
  const select = await beginLimitedSelect(db, isMariaDb, limitMs);
  const ofTopic = sql`SELECT consumer_group FROM tallymq_inbox WHERE topic = ${topic}`;
  const own = sql`${ofTopic} AND consumer_group = ${group} LIMIT 1`;
  const names = ignored.map((name) => sql`${name}`);
  const other = sql`${ofTopic} AND consumer_group NOT IN ('', ${names}) LIMIT 1`;
  // The second subquery runs only if the first finds nothing, and one statement has one time limit.
  const [found] = await db.row(sql`${select} ${db.text(sql`COALESCE((${own}), (${other}))`)} AS a`, ["a"]);
  return found && found !== group ? found : undefined;
}

/** Returns the start of a SELECT with a time limit. A locked table fails it sooner, and with another error. */
async function beginLimitedSelect(db: Session, isMariaDb: boolean, limitMs: number): Promise<Fragment> {
  if (db.isPostgres) {
    await db.run(sql`SET LOCAL lock_timeout = '1s'`);
    await db.run(new Fragment([`SET LOCAL statement_timeout = ${limitMs}`]));
    return sql`SELECT`;
  }
  if (isMariaDb) {
    return new Fragment([
      `/*M! SET STATEMENT max_statement_time = ${limitMs / 1_000}, lock_wait_timeout = 1 FOR */ SELECT`,
    ]);
  }
  return new Fragment([`SELECT /*+ MAX_EXECUTION_TIME(${limitMs}) SET_VAR(lock_wait_timeout = 1) */`]);
}

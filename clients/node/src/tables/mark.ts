// A handler's transaction carries a mark that ends with it, because a COMMIT succeeds even after the handler has
// committed, rolled back, or caught an error that aborted the transaction.
import { transactionKey } from "./anchor.js";
import { isAborted, isMarkMissing, isSuspended, NoTransaction } from "./failures.js";
import { type Fragment, type Session, sql, withLiterals } from "./sql.js";

/**
 * `aborted` is still open but cannot commit. `suspended` means that the ORM takes no statement, because the handler is
 * still in a nested transaction. `lost` means that the connection gave no answer.
 */
export type TransactionState = "intact" | "aborted" | "suspended" | "ended" | "lost";

/** @param following - a statement for the same round trip, which needs `Database.joinsStatements` */
export async function mark(db: Session, following?: Fragment): Promise<void> {
  // COMMIT evaluates a cursor WITH HOLD, and no such setting exists. So PostgreSQL even refuses an early COMMIT.
  const marking = db.isPostgres
    ? sql`DECLARE tallymq_open CURSOR WITH HOLD FOR SELECT current_setting('only TallyMQ may commit')`
    : sql`SAVEPOINT tallymq_open`;
  await db.run(following ? withLiterals(sql`${marking}; ${following}`) : marking);
}

export async function selectTransactionKey(db: Session): Promise<string> {
  const [key = ""] = await db.row(sql`SELECT ${transactionKey(db)} AS a`, ["a"]);
  return key;
}

/** Removes the mark, and returns what has become of the transaction. */
export async function unmark(db: Session): Promise<TransactionState> {
  try {
    await db.run(db.isPostgres ? sql`CLOSE tallymq_open` : sql`RELEASE SAVEPOINT tallymq_open`);
    return "intact";
  } catch (error) {
    if (isAborted(error)) return "aborted";
    if (isSuspended(error)) return "suspended";
    return isMarkMissing(error) || error instanceof NoTransaction ? "ended" : "lost";
  }
}

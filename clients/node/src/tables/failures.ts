// Classifies errors by PostgreSQL's SQLSTATE or MySQL's error number, through the wrappers of any ORM.
import { causesOf, describe } from "../common/problems.js";
import { TallyError } from "../errors.js";

export const RESTORE_KEY = "Restore that key, and partition the table only by a hash of one of its columns";

function matcher(codes: RegExp): (error: unknown) => boolean {
  return (error) =>
    causesOf(error).some((cause) =>
      [cause.code, cause.errno, cause.originalCode].some((code) => codes.test(`${code}`)),
    );
}

/** A concurrent transaction made this one fail, so running it again may succeed. P2034 is Prisma's own code. */
export const isConflict = matcher(/^(40001|40P01|1020|1213|P2034)$/);
export const isLockTimeout = matcher(/^(55P03|1205)$/);
/** The limit of a lock's wait, or a stricter limit of the whole statement. */
export const isWaitOver = matcher(/^(55P03|57014|1205|1969|3572)$/);
export const isDuplicateKey = matcher(/^(23505|1062)$/);
export const isConstraintViolation = matcher(/^(23...|P200[234])$/);
/** An earlier error has aborted PostgreSQL's transaction, which is still open. */
export const isAborted = matcher(/^25P02$/);
/** Prisma 8 refuses a statement, because a nested transaction is open. */
export const isSuspended = matcher(/^RUNTIME\.TRANSACTION_SUSPENDED$/);
/** Prisma 8 refuses a statement, because its transaction or savepoint has ended. */
export const isClosed = matcher(/^RUNTIME\.TRANSACTION_CLOSED$/);
/** A cursor or savepoint has ended with its transaction. */
export const isMarkMissing = matcher(/^(34000|1305)$/);
export const isSettingMissing = matcher(/^42704$/);
const hasReadOnlyCode = matcher(/^(25006|1290|1792|1836)$/);
const isTableMissing = matcher(/^(42P01|1146)$/);
/** No unique index of PostgreSQL's table has the columns that ON CONFLICT names. */
const isKeyMissing = matcher(/^42P10$/);
const isUnpreparable = matcher(/^1295$/);
export const isForbidden = matcher(/^(42501|1142|1143)$/);

/** MySQL's settings show a read-only server, although the account may be allowed to write. */
export class ReadOnlyServer extends TallyError {
  constructor() {
    super("The server is read-only, but the pool must reach the primary.");
  }
}

/** A publish has no transaction, or a rollback has overtaken it. Either way, none of its work is left to commit. */
export class NoTransaction extends TallyError {
  constructor() {
    super(
      "`publish` needs an open transaction, but got a pool, a connection outside a transaction, or a transaction or " +
        "savepoint that ended before `publish` was awaited. The message is not sent. To send without a transaction, " +
        "use `send`.",
    );
  }
}

/** Another session holds one of the client's rows. No handler has run in this transaction. */
export class Blocked extends Error {
  constructor() {
    super("Another database session holds the message's rows in TallyMQ's tables.");
  }
}

/** The server or the transaction accepts no writes. */
export function isReadOnly(error: unknown): boolean {
  return error instanceof ReadOnlyServer || hasReadOnlyCode(error);
}

/** Returns an error of the client's own statements as a TallyError, with the remedy if there is one. */
export function explain(cause: unknown): TallyError {
  if (cause instanceof TallyError) return cause;
  let text = "TallyMQ cannot use the database";
  if (isTableMissing(cause)) text = "A table of TallyMQ is missing. Call `tally.migrate()`, or run `tallymq migrate`";
  if (isKeyMissing(cause)) text = `A table of TallyMQ lacks its primary key. ${RESTORE_KEY}`;
  if (isForbidden(cause)) text = "TallyMQ needs SELECT, INSERT, UPDATE and DELETE on its tables";
  if (isUnpreparable(cause)) text = "MySQL cannot prepare SAVEPOINT. Give Prisma's adapter `useTextProtocol: true`";
  return new TallyError(`${text}: ${describe(cause)}`, { cause });
}

import { within } from "../common/time.js";
import { RetryLater } from "../errors.js";
import { type Isolation, lateStatement } from "./adapter.js";

/** A ROLLBACK waits behind a statement in flight. After this time, closing the connection rolls back instead. */
const ROLLBACK_MS_MAX = 1_000;
/** The methods of pg and mysql2 that send a statement. */
const STATEMENT_METHODS: unknown[] = ["query", "execute", "beginTransaction", "commit", "rollback"];

interface Queryable {
  query(text: string): Promise<unknown>;
}

/** A connection from a pool of pg or mysql2. */
export interface Borrowed<Connection> {
  readonly connection: Connection;
  /** The members that give out another way to send statements. Only closing the connection stops those. */
  readonly unguardedMembers: readonly unknown[];
  begin(isolation?: Isolation): Promise<unknown>;
  release(): void;
  destroy(): void;
}

/** Runs a transaction, and always returns the connection. The work gets a proxy that refuses statements after a failure. */
export async function transact<Connection extends Queryable>(
  borrowed: Borrowed<Connection>,
  work: (connection: Connection) => Promise<unknown>,
  isolation?: Isolation,
): Promise<void> {
  const { connection } = borrowed;
  let hasFailed = false;
  let isReusable = false;
  const guarded = new Proxy(connection, {
    get(target, name) {
      const member = Reflect.get(target, name);
      if (borrowed.unguardedMembers.includes(name)) {
        if (hasFailed) throw lateStatement();
        isReusable = false;
      }
      if (typeof member !== "function" || !STATEMENT_METHODS.includes(name)) return member;
      return (...parameters: unknown[]) => (hasFailed ? refuse(parameters) : member.apply(target, parameters));
    },
  });
  try {
    await borrowed.begin(isolation);
    isReusable = true;
    await work(guarded);
    await connection.query("COMMIT");
  } catch (error) {
    hasFailed = true;
    const hasRolledBack = isReusable && (await rollBack(connection));
    // Any other error may have left session locks or settings, or come from a server that has become a replica.
    if (hasRolledBack && error instanceof RetryLater) borrowed.release();
    else borrowed.destroy();
    throw error;
  }
  borrowed.release();
}

async function rollBack(connection: Queryable): Promise<boolean> {
  try {
    return (await within(ROLLBACK_MS_MAX, connection.query("ROLLBACK"))) !== undefined;
  } catch {
    return false;
  }
}

/** Fails in the way that the caller expects, because an unhandled rejection would end the process. */
function refuse(parameters: unknown[]): unknown {
  const callback = parameters.at(-1);
  if (typeof callback === "function") return process.nextTick(callback, lateStatement());
  const isCursor = "submit" in Object(parameters[0]);
  if (isCursor) throw lateStatement();
  return Promise.reject(lateStatement());
}

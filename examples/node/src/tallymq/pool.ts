// A connection pool that keeps the application, and its ORM, inside the transaction that it was given.
import { AsyncLocalStorage } from "node:async_hooks";
import pg from "pg";

const COMMENTS_AND_QUOTES = /--.*|\/\*[\s\S]*?\*\/|'[^']*'|"[^"]*"|(\$\w*\$)[\s\S]*?\1/g;
const ROLLBACK_TO_SAVEPOINT = /^\s*ROLLBACK\s+(\w+\s+)?TO\b/i;
const BEGIN_OR_END = /^\s*(BEGIN|START|COMMIT|END|ROLLBACK|ABORT)\b/i;

/** One run of the application's code in a transaction. */
export class Scope {
  isOpen = true;
  usesPool = false;
  hasPublished = false;
  /** It fails the transaction, even if the application catches it. */
  refusal?: Error;

  refuse(reason: string): never {
    this.refusal ??= new Error(reason);
    throw this.refusal;
  }

  check(sql: string): void {
    this.usesPool = true;
    for (const statement of sql.replace(COMMENTS_AND_QUOTES, " ").split(";")) {
      if (ROLLBACK_TO_SAVEPOINT.test(statement)) {
        if (this.hasPublished) this.refuse("a rollback to a savepoint cannot undo a publish: publish last");
      } else if (BEGIN_OR_END.test(statement)) {
        this.refuse("TallyMQ begins and ends this transaction: use the given db without a transaction of its own");
      }
    }
  }
}

export const scopes = new AsyncLocalStorage<Scope>();

// The overrides return `never` because no other type fits all of pg's overloads.
class Client extends pg.Client {
  override query(...args: unknown[]): never {
    const query = args[0] as string | { text?: string };
    const scope = scopes.getStore();
    if (scope?.isOpen) scope.check(typeof query === "string" ? query : (query.text ?? ""));
    return Reflect.apply(super.query, this, args) as never;
  }
}

class Pool extends pg.Pool {
  override connect(...args: unknown[]): never {
    const scope = scopes.getStore();
    if (scope?.isOpen) scope.refuse("a second connection would commit outside this transaction: use the given db");
    return Reflect.apply(super.connect, this, args) as never;
  }
}

/** Returns the pool for the whole application. Outside TallyMQ's transactions it is an ordinary pool. */
export function createPool(config: pg.PoolConfig): pg.Pool {
  const pool = new Pool({ connectionTimeoutMillis: 10_000, query_timeout: 30_000, ...config, Client });
  // Without listeners, a lost connection would end the process. Its queries fail by themselves.
  return pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
}

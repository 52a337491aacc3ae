// A connection pool that keeps the application, and its ORM, inside the transaction that it was given.
import { AsyncLocalStorage } from "node:async_hooks";
import pg from "pg";

const COMMENTS_AND_QUOTES = /--.*|\/\*[\s\S]*?\*\/|'[^']*'|"[^"]*"|(\$\w*\$)[\s\S]*?\1/g;
const ROLLBACK_TO_SAVEPOINT = /^\s*ROLLBACK\s+(\w+\s+)?TO\b/i;
const BEGIN_OR_END = /^\s*(BEGIN|START|COMMIT|END|ROLLBACK|ABORT)\b/i;

const SECOND_CONNECTION = "a second connection would commit outside this transaction: use the given db";
export const TOO_LATE = "db or publish was used after its callback had ended: an await is missing";

/** One run of the application's code in a transaction. */
export class Scope {
  isOpen = true;
  hasConnection = false;
  hasQueried = false;
  hasPublished = false;
  /** It fails the transaction, even if the application catches it. */
  refusal?: Error;

  refuse(reason: string): never {
    this.refusal ??= new Error(reason);
    throw this.refusal;
  }

  check(sql: string): void {
    if (!this.isOpen) this.refuse(TOO_LATE);
    this.hasQueried = true;
    for (const statement of sql.replace(COMMENTS_AND_QUOTES, " ").split(";")) {
      if (ROLLBACK_TO_SAVEPOINT.test(statement)) {
        if (this.hasPublished) this.refuse("a rollback to a savepoint cannot undo a publish: publish last");
      } else if (BEGIN_OR_END.test(statement)) {
        this.refuse("TallyMQ begins and ends this transaction: use the given db without a transaction of its own");
      }
    }
  }
}

export const scopes = new AsyncLocalStorage<Scope | undefined>();
const owners = new WeakMap<pg.ClientBase, Scope>(); // From a scope's first statement until the connection's release.

// The overrides return `never` because no other type fits all of pg's overloads.
class Client extends pg.Client {
  override query(...args: unknown[]): never {
    const query = args[0] as string | { text?: string };
    const scope = scopes.getStore();
    const owner = owners.get(this);
    if (owner) {
      // The connection decides, because Prisma sends all queries of one tick from the first query's scope.
      if (owner.isOpen || owner === scope) owner.check(typeof query === "string" ? query : (query.text ?? ""));
    } else if (scope?.isOpen) {
      if (scope.hasConnection) scope.refuse(SECOND_CONNECTION);
      scope.hasConnection = true;
      owners.set(this, scope);
    }
    return Reflect.apply(super.query, this, args) as never;
  }
}

class Pool extends pg.Pool {
  override connect(...args: unknown[]): never {
    const scope = scopes.getStore();
    if (scope?.isOpen) scope.refuse(SECOND_CONNECTION);
    return Reflect.apply(super.connect, this, args) as never;
  }
}

/** Returns the application's view of a connection. It expires, because the connection goes on to other transactions. */
export function lend(client: pg.PoolClient, hasExpired: () => boolean): pg.PoolClient {
  const overrides = {
    query(...args: unknown[]) {
      if (hasExpired()) throw new Error(TOO_LATE);
      // pg's callbacks and event listeners run outside the scope.
      return scopes.run(owners.get(client), () => Reflect.apply(client.query, client, args));
    },
    release() {},
  };
  return new Proxy(client, {
    get: (_, name) => Reflect.get(Object.hasOwn(overrides, name) ? overrides : client, name),
  });
}

/** Returns the pool for the whole application. Outside TallyMQ's transactions it is an ordinary pool with timeouts. */
export function createPool(config: pg.PoolConfig): pg.Pool {
  const pool = new Pool({ connectionTimeoutMillis: 10_000, query_timeout: 30_000, ...config, Client });
  pool.on("release", (_error, client) => owners.delete(client));
  // Without listeners, a lost connection would end the process. Its queries fail by themselves.
  return pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
}

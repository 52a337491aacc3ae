// A connection pool that keeps the application, and its ORM, inside the transaction that it was given.
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import pg from "pg";
import { report } from "./errors.js";

const COMMENTS_AND_QUOTES = /--.*|\/\*[\s\S]*?\*\/|'[^']*'|"[^"]*"|(\$\w*\$)[\s\S]*?\1/g;
const ROLLBACK_TO_SAVEPOINT = /^\s*ROLLBACK\s+(\w+\s+)?TO\b/i;
const BEGIN_OR_END = /^\s*(BEGIN|START|COMMIT|END|ROLLBACK|ABORT)\b/i;
const WRITE = /\b(INSERT\s+INTO|UPDATE\s[^;]*\sSET|DELETE\s+FROM|MERGE\s+INTO)\b/i;

const SECOND_CONNECTION = "a second connection would commit outside this transaction: use the given db";
const OUTSIDE = "a callback wrote outside its transaction, so a retry writes again: use the given db, with await";
export const TOO_LATE = "db or publish was used too late: an await is missing, or close() has given up";

/** One run of the application's code in a transaction. */
export class Scope {
  /** The application's callback is running. */
  isOpen = true;
  /** The transaction has failed or begun to commit, so a refusal can no longer stop it. */
  isDecided = false;
  connection?: pg.Client;
  hasWarned = false;
  hasQueried = false;
  hasPublished = false;
  /** It fails the transaction, even if the application catches it. */
  refusal?: Error;

  refuse(reason: string): never {
    if (this.isDecided) report(reason);
    this.refusal ??= new Error(reason);
    throw this.refusal;
  }

  check(sql: string): void {
    if (!this.isOpen) this.refuse(TOO_LATE);
    this.hasQueried = true;
    for (const statement of sql.split(";")) {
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

/** Returns the SQL of a query, without comments and quoted text. */
function sqlOf(query: unknown): string {
  const text = typeof query === "string" ? query : (query as { text?: string } | undefined)?.text;
  return text?.replace(COMMENTS_AND_QUOTES, " ") ?? "";
}

// The overrides return `never` because no other type fits all of pg's overloads.
class Client extends pg.Client {
  override query(...args: unknown[]): never {
    const scope = scopes.getStore();
    const owner = owners.get(this);
    if (owner) {
      // The connection decides, because Prisma sends all queries of one tick from the first query's scope.
      if (owner.isOpen || owner === scope) owner.check(sqlOf(args[0]));
    } else if (scope?.isOpen) {
      if (scope.connection) scope.refuse(SECOND_CONNECTION);
      scope.connection = this;
      owners.set(this, scope);
    } else if (scope && !scope.isDecided && WRITE.test(sqlOf(args[0]))) {
      scope.refuse(SECOND_CONNECTION); // The callback has started this write without awaiting it.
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

// pg has no hook for other pools, so these wrappers observe them. They only warn: an audit log may write so on purpose.
pg.Client.prototype.query = new Proxy(pg.Client.prototype.query, {
  apply(query, client: pg.Client, args) {
    const scope = scopes.getStore();
    const isOutside = scope && !owners.has(client) && client.database === scope.connection?.database;
    if (!isOutside) return Reflect.apply(query, client, args);
    if (!scope.hasWarned && WRITE.test(sqlOf(args[0]))) {
      scope.hasWarned = true;
      report(`${OUTSIDE}: ${/[^'$]*/.exec(args[0].text ?? args[0])}`); // Up to the first string or parameter.
    }
    // A callback would otherwise run in the scope that opened the connection.
    const bound = args.map((each) => (typeof each === "function" ? AsyncResource.bind(each) : each));
    return Reflect.apply(query, client, bound);
  },
});
// Otherwise a query that waits for a connection would run in the scope that released the connection.
pg.Pool.prototype.connect = new Proxy(pg.Pool.prototype.connect, {
  apply: (connect, pool, [callback]) => Reflect.apply(connect, pool, callback ? [AsyncResource.bind(callback)] : []),
});

/** Returns the application's view of a connection. It expires, because the connection goes on to other transactions. */
export function lend(client: pg.PoolClient, hasExpired: () => boolean): pg.PoolClient {
  const overrides = {
    query(...args: unknown[]) {
      if (hasExpired()) {
        report(TOO_LATE); // Nobody may be awaiting the error.
        throw new Error(TOO_LATE);
      }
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
  pool.on("release", (_error, client) => {
    // Prisma's timeout releases a connection under a running callback, whose transaction must not reach the next user.
    if (owners.get(client)?.isOpen) owners.get(client)?.connection?.end().catch(report);
    owners.delete(client);
  });
  // Without listeners, a lost connection would end the process. Its queries fail by themselves.
  return pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
}

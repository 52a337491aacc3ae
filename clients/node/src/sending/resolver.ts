import type { Problems } from "../common/problems.js";
import { selectOpen } from "../tables/anchor.js";
import type { Transactions } from "../tables/database.js";
import { isConflict, isLockTimeout } from "../tables/failures.js";
import { holds, identify, identityKey, recordForeign } from "../tables/identity.js";
import { fence, findMarkers, selectMarkers } from "../tables/markers.js";
import { type Session, sql } from "../tables/sql.js";
import type { Home } from "./home.js";

/** After so many lock timeouts, the rest of a batch is left for later. */
const LOCKED_MAX = 3;

/** A half message that waits for its decision. */
export interface Half {
  /** The key of its marker. */
  readonly id: string;
  /** What the broker takes for a decision. */
  readonly handle: string;
  /** The id of its database, or empty if its sender named none. */
  readonly database: string;
  readonly preparedMs: number;
  /** The key of its database transaction, if this process has published it. */
  readonly transactionKey?: string;
  /** The `Identity.key` of that transaction's connection, and the time of its first check. */
  readonly origin?: { readonly key: string; readonly untilMs: number };
}

/** Takes a half message whose outcome is final. */
export type Decide = (half: Half, hasCommitted: boolean) => Promise<void>;

/**
 * Asks the database whether half messages have committed. A marker proves a commit in any database. A missing marker
 * proves a rollback only in the database that the message names, and only once a fence row has taken its place.
 */
export class Resolver {
  constructor(
    private readonly service: string,
    private readonly database: Transactions,
    private readonly home: Home,
    private readonly problems: Problems,
  ) {}

  /** Decides the half messages that have a marker, and returns the others. */
  async commitMarked(halves: readonly Half[], decide: Decide): Promise<Half[]> {
    const marked = await this.database.transaction((db) => findMarkers(db, idsOf(halves)));
    for (const half of halves) if (marked.has(half.id)) await decide(half, true);
    return halves.filter((half) => !marked.has(half.id));
  }

  /**
   * Decides those half messages whose transactions have ended, by fencing the ones without a marker. Returns the ones
   * whose transactions are known to be open.
   */
  async fenceEnded(halves: readonly Half[], decide: Decide): Promise<Set<Half>> {
    const { open, hidden } = await this.#findOpen(halves);
    const ended = halves.filter((half) => !open.has(half) && !hidden.has(half));
    if (ended.length === 0 || (await this.#fence(ended, decide)) || ended.length === 1) return open;
    // One locked id makes all ids of a statement wait. The order is random, so that it does not stop the same others.
    let locked = 0;
    while (ended.length > 0 && locked < LOCKED_MAX) {
      const one = ended.splice(Math.floor(Math.random() * ended.length), 1);
      if (!(await this.#fence(one, decide))) locked++;
    }
    return open;
  }

  /** A fence would wait for an open transaction, with a connection. Safety needs only the fence. */
  async #findOpen(halves: readonly Half[]): Promise<{ open: Set<Half>; hidden: Set<Half> }> {
    if (halves.length > 0 && !this.database.isPostgres) {
      return this.database.transaction(async (db) => {
        const written = await selectMarkers(db, idsOf(halves));
        const open = new Set(halves.filter((half) => written.has(half.id)));
        const unseen = halves.filter((half) => !open.has(half));
        return { open, hidden: await findHidden(db, unseen) };
      }, "read uncommitted");
    }
    const keys = halves.flatMap((half) => half.transactionKey ?? []);
    const openKeys = keys.length > 0 ? await this.database.transaction((db) => selectOpen(db, keys)) : new Set();
    return { open: new Set(halves.filter((half) => openKeys.has(half.transactionKey))), hidden: new Set() };
  }

  /** Returns false if one of the transactions is still open. */
  async #fence(halves: readonly Half[], decide: Decide): Promise<boolean> {
    let outcomes: Map<string, boolean>;
    try {
      // One transaction does both, so that the fence rows are written to the server that was examined.
      outcomes = await this.database.write(async (db) => {
        const local = await this.#withoutForeign(db, halves);
        return local.length > 0 ? fence(db, idsOf(local)) : new Map();
      });
    } catch (error) {
      if (isLockTimeout(error) || isConflict(error)) return false;
      throw error;
    }
    for (const half of halves) {
      const hasCommitted = outcomes.get(half.id);
      if (hasCommitted !== undefined) await decide(half, hasCommitted);
    }
    return true;
  }

  async #withoutForeign(db: Session, halves: readonly Half[]): Promise<Half[]> {
    const own = (await identify(db)).id;
    const local: Half[] = [];
    for (const half of halves) {
      const named = half.database;
      if (!named || this.home.hasReplaced(named) || (await holds(db, own, named, half.preparedMs))) {
        local.push(half);
        continue;
      }
      await recordForeign(db, this.service, named);
      this.problems.logRarely(
        "error",
        "A transaction ran in another database, and waits for a client of that one",
        `${half.id}. Give each database and each copy its own service name. If this database has replaced the ` +
          `other, run \`tallymq transaction adopt ${named} DATABASE_URL\`.`,
      );
    }
    return local;
  }
}

/**
 * Returns the half messages whose transactions may be open on another member of a multi-primary cluster. This member
 * sees no uncommitted marker of theirs, and its fence would abort them. A later look may reach their own member.
 */
async function findHidden(db: Session, halves: readonly Half[]): Promise<Set<Half>> {
  const recent = halves.filter(({ origin }) => origin && Date.now() < origin.untilMs);
  if (recent.length === 0) return new Set();
  const [key] = await db.row(sql`SELECT ${identityKey(db)} AS a`, ["a"]);
  const remote = recent.filter(({ origin }) => origin?.key !== key);
  if (remote.length === 0) return new Set();
  // The members share an id. After a failover the id is new, and the old server's transactions have ended.
  const { id } = await identify(db);
  return new Set(remote.filter((half) => half.database === id));
}

function idsOf(halves: readonly Half[]): string[] {
  return halves.map((half) => half.id);
}

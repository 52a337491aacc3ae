import type { Problems } from "../common/problems.js";
import { selectOpen } from "../tables/anchor.js";
import type { Transactions } from "../tables/database.js";
import { isConflict, isLockTimeout } from "../tables/failures.js";
import { identify, recordForeign, succeeds } from "../tables/identity.js";
import { fence, findMarkers, selectMarkers } from "../tables/markers.js";
import type { Session } from "../tables/sql.js";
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
    const ended = halves.length > 0 ? await this.#withoutOpen(halves) : [];
    const open = new Set(halves);
    for (const half of ended) open.delete(half);
    if (ended.length === 0 || (await this.#fence(ended, decide)) || ended.length === 1) return open;
    // One locked id makes all ids of a statement wait. The order is random, so that it does not stop the same others.
    let locked = 0;
    while (ended.length > 0 && locked < LOCKED_MAX) {
      const one = ended.splice(Math.floor(Math.random() * ended.length), 1);
      if (!(await this.#fence(one, decide))) locked++;
    }
    return open;
  }

  /** Leaves out what is known to be open, for which a fence would wait with a connection. Safety needs only the fence. */
  async #withoutOpen(halves: readonly Half[]): Promise<Half[]> {
    if (!this.database.isPostgres) {
      const written = await this.database.transaction((db) => selectMarkers(db, idsOf(halves)), "read uncommitted");
      return halves.filter((half) => !written.has(half.id));
    }
    const keys = halves.flatMap((half) => half.transactionKey ?? []);
    const open = keys.length > 0 ? await this.database.transaction((db) => selectOpen(db, keys)) : new Set();
    return halves.filter((half) => !open.has(half.transactionKey));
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
      if (
        !named ||
        named === own ||
        this.home.hasReplaced(named) ||
        (await succeeds(db, own, named, half.preparedMs))
      ) {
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

function idsOf(halves: readonly Half[]): string[] {
  return halves.map((half) => half.id);
}

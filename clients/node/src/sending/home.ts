import { AsyncResource } from "node:async_hooks";
import type { Problems } from "../common/problems.js";
import { check } from "../common/settings.js";
import { sleep, within } from "../common/time.js";
import type { Anchor } from "../tables/anchor.js";
import type { Transactions } from "../tables/database.js";
import { isLockTimeout, isReadOnly } from "../tables/failures.js";
import { type Identity, identify, ofServer, recordServer } from "../tables/identity.js";

const ACTIVITY = "Recording the database's server";
const HEARTBEAT_MS = 60_000;
const RETRY_MS = 2_000;
const REFRESH_WAIT_MS = 2_000;
const FORMER_MAX = 64;
/** Each try waits a second for the server's row. */
const START_TRIES_MAX = 15;

/** The pool's database, in which checks look for markers. It follows restarts and failovers. */
export class Home {
  readonly #database: Transactions;
  #identity: Identity;
  /** False until this process has written to a server, which shows that it is a primary. */
  #hasRecorded: boolean;
  /** The ids of the servers that this process has seen replaced. */
  #former: string[] = [];
  #refreshing: Promise<Identity> | undefined;

  private constructor(database: Transactions, identity: Identity, hasRecorded: boolean) {
    this.#database = database;
    this.#hasRecorded = hasRecorded;
    this.#identity = identity;
  }

  /** @param mayBeReadOnly - leaves the first heartbeat to `beatUntil` if the server accepts no writes */
  static async open(database: Transactions, mayBeReadOnly: boolean): Promise<Home> {
    for (let tries = 1; ; tries++) {
      try {
        return new Home(database, await heartbeat(database), true);
      } catch (error) {
        if (mayBeReadOnly && isReadOnly(error)) return new Home(database, await database.transaction(identify), false);
        // Another process may hold the row while it is busy with its own start.
        if (!isLockTimeout(error) || tries === START_TRIES_MAX) throw error;
      }
    }
  }

  hasReplaced(id: string): boolean {
    return this.#former.includes(id);
  }

  /** Returns the id of a transaction's database. Fails if checks would look for its markers elsewhere. */
  async idOf(anchor: Anchor): Promise<string> {
    const known = this.#identity;
    if (anchor.identityKey === known.key) return known.id;
    const found = await anchor.db.stamped(identify);
    check(
      found.name === known.name && (await this.#mayHaveMovedTo(found)),
      `The transaction runs in ${found.name} (${found.id}), but checks look in ${known.name} (${known.id}). ` +
        "All transactions must find the same tallymq_txn.",
    );
    return found.id;
  }

  async beatUntil(stopped: AbortSignal, problems: Problems): Promise<void> {
    let pauseMs = this.#hasRecorded ? HEARTBEAT_MS : 0;
    while (await sleep(pauseMs, stopped)) {
      try {
        await this.#refresh();
        problems.clear(ACTIVITY);
        pauseMs = HEARTBEAT_MS;
      } catch (error) {
        problems.reportLoop(ACTIVITY, error);
        pauseMs = RETRY_MS;
      }
    }
  }

  /** Tells a failover from a second server. The wait is short, because the caller may hold the last connection. */
  async #mayHaveMovedTo(found: Identity): Promise<boolean> {
    const current = await within(REFRESH_WAIT_MS, this.#refresh()).catch(() => undefined);
    return !current || current.id === found.id;
  }

  /** Bound to the start's async context, so that an ORM that keeps transactions there does not join the caller's. */
  readonly #refresh = AsyncResource.bind((): Promise<Identity> => {
    this.#refreshing ??= heartbeat(this.#database)
      .then((found) => this.#moveTo(found))
      .finally(() => {
        this.#refreshing = undefined;
      });
    return this.#refreshing;
  });

  #moveTo(found: Identity): Identity {
    const { name, id } = this.#identity;
    const isSuccessor = this.#hasRecorded && found.name === name && found.id !== id;
    // Other clients may have named that server without its instance.
    if (isSuccessor) this.#former = [...this.#former, id, ofServer(id)].slice(-FORMER_MAX);
    this.#hasRecorded = true;
    this.#identity = found;
    return found;
  }
}

function heartbeat(database: Transactions): Promise<Identity> {
  return database.write(async (db) => {
    const found = await identify(db);
    await recordServer(db, found.id);
    return found;
  });
}

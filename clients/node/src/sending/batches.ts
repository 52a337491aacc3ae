import { within } from "../common/time.js";
import type { Anchor } from "../tables/anchor.js";
import { Anchoring, type Position } from "../tables/anchoring.js";
import type { Database } from "../tables/database.js";

/** How long later publishes wait for one to find its transaction. Behind a proxy, it may be blocked in another. */
const LOCATE_MS_MAX = 100;

/** The publishes that one transaction has begun in one tick, as in a `Promise.all`. They share an anchor. */
export interface Batch {
  /** Names the transaction, or on MySQL its connection. */
  readonly key: string;
  /** The same as its anchor's. */
  readonly transactionKey: string;
  readonly anchored: Promise<Anchor>;
  /** Call this before the last write of each publish. Returns whether no other publish needs the anchor. */
  countWrite(): boolean;
}

/**
 * Sorts publishes into batches. A `tx` object does not identify a transaction: a proxy may find a different one in each
 * async context. So each publish asks the database, from its caller's context.
 */
export class Batches<Tx> {
  readonly #gathering = new Map<Tx, Tick>();
  /** Some ORMs answer out of order, so the publishes of one object join their batches in the order of the calls. */
  readonly #lastJoins = new Map<Tx, Promise<unknown>>();

  constructor(private readonly database: Database<Tx>) {}

  /** Runs a publish with its batch. */
  async join(tx: Tx, publish: (batch: Batch) => Promise<void>): Promise<void> {
    const tick = this.#gathering.get(tx) ?? this.#gather(tx);
    const located = tick.locate();
    const earlier = this.#lastJoins.get(tx) ?? Promise.resolve();
    const ready = Promise.all([located, earlier]);
    const joined = earlier.then(() => within(LOCATE_MS_MAX, Promise.allSettled([ready])));
    this.#lastJoins.set(tx, joined);
    try {
      const [position] = await ready;
      await publish(tick.join(position));
    } finally {
      if (this.#lastJoins.get(tx) === joined) this.#lastJoins.delete(tx);
      tick.leave();
    }
  }

  #gather(tx: Tx): Tick {
    const tick = new Tick(new Anchoring(this.database.session(tx)), this.database.isPostgres);
    this.#gathering.set(tx, tick);
    void Promise.resolve().then(() => this.#gathering.delete(tx));
    return tick;
  }
}

/** The publishes that have begun in one tick through one object. */
class Tick {
  readonly #batches = new Map<string, Batch & { unwritten: number }>();
  #unlocated = 0;
  #unfinished = 0;

  constructor(
    private readonly anchoring: Anchoring,
    private readonly isPostgres: boolean,
  ) {}

  locate(): Promise<Position> {
    this.#unlocated++;
    this.#unfinished++;
    return this.anchoring.locate();
  }

  join(position: Position): Batch {
    const batch = this.#batches.get(position.key) ?? this.#open(position);
    this.#unlocated--;
    batch.unwritten++;
    return batch;
  }

  leave(): void {
    if (--this.#unfinished === 0) this.anchoring.close();
  }

  #open({ key, transactionKey, anchor }: Position) {
    const countWrite = (): boolean => {
      if (--batch.unwritten > 0) return false;
      // PostgreSQL's anchor ends with its transaction, so it can stay for a latecomer. On MySQL, that sets a new one.
      if (this.isPostgres && this.#unlocated > 0) return false;
      this.#batches.delete(key);
      return true;
    };
    const batch = { key, transactionKey, anchored: anchor(), unwritten: 0, countWrite };
    this.#batches.set(key, batch);
    return batch;
  }
}

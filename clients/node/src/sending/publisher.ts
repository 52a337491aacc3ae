import type { Outgoing } from "../common/encoding.js";
import { describe, type Problems } from "../common/problems.js";
import { check } from "../common/settings.js";
import { Anchor, NoTransaction } from "../tables/anchor.js";
import type { Database } from "../tables/database.js";
import { explain, isAborted, isConflict } from "../tables/failures.js";

/** Writes a message's row through the anchor. `derivedFrom` is empty outside a handler. */
export type Write = (anchor: Anchor, message: Outgoing, derivedFrom: string, signal?: AbortSignal) => Promise<void>;

/** What the publishes of one run of a handler share. */
export class HandlerRun {
  /** The error of the first publish that has failed. The run must then fail, even if the handler has caught it. */
  failure: { error: unknown } | undefined;
  readonly #counts = new Map<string, number>();

  /** @param cause - the handled message's cause, from which the broker derives ids */
  constructor(private readonly cause: string) {}

  /** Numbers the run's messages by topic and tag, so that the next inbox skips the copies of a repeated run. */
  derive({ topic, tag }: Outgoing): string {
    const kind = `${topic} ${tag}`;
    const count = (this.#counts.get(kind) ?? 0) + 1;
    this.#counts.set(kind, count);
    return `${this.cause}:${count}`;
  }
}

interface Publish {
  readonly message: Promise<Outgoing>;
  readonly signal: AbortSignal | undefined;
}

/** The publishes that one transaction has begun at once, as in a `Promise.all`. They share an anchor and an outcome. */
interface Batch {
  readonly publishes: Publish[];
  readonly anchored: Promise<Anchor>;
  readonly written: Promise<void>;
  isGathering: boolean;
}

/** Publishes through the application's transactions, and keeps one whose publish has failed from committing. */
export class Publisher<Tx> {
  /** The running handlers by the keys of their transactions, which a savepoint or a proxy of `tx` shares. */
  readonly runs = new Map<string, HandlerRun>();
  /** The last batch of each transaction that has one under way. */
  readonly #last = new Map<Tx, Batch>();

  constructor(
    private readonly database: Database<Tx>,
    private readonly write: Write,
    private readonly problems: Problems,
  ) {}

  /**
   * Anchors a publish at once, because by its turn the application may have rolled back and gone on. The publishes of
   * one transaction are written one after another, so that they keep their order.
   *
   * @param encoding - throws for a bad message
   */
  async publish(tx: Tx, encoding: () => Outgoing, signal?: AbortSignal): Promise<void> {
    check(
      typeof tx === "object" && tx !== null,
      "The first argument of `publish` must be your transaction. To send without one, use `send`.",
    );
    // The payload is encoded now, because the caller may change it while the publish waits.
    const message = new Promise<Outgoing>((resolve) => resolve(encoding()));
    message.catch(() => {}); // It is awaited once there is a transaction to fail.
    const last = this.#last.get(tx);
    const batch = last?.isGathering ? last : this.#begin(tx, last);
    batch.publishes.push({ message, signal });
    try {
      await batch.written;
    } finally {
      if (this.#last.get(tx) === batch) this.#last.delete(tx);
    }
  }

  #begin(tx: Tx, previous: Batch | undefined): Batch {
    const db = this.database.session(tx);
    const set = () => Anchor.set(db);
    // On MySQL, the release of one anchor's savepoint would also end that of the next.
    const anchored = previous && !db.isPostgres ? previous.anchored.then(set, set) : set();
    const publishes: Publish[] = [];
    const written = this.#writeAll(publishes, anchored, previous?.written);
    const batch = { publishes, anchored, written, isGathering: true };
    void Promise.resolve().then(() => {
      batch.isGathering = false;
    });
    this.#last.set(tx, batch);
    return batch;
  }

  async #writeAll(publishes: readonly Publish[], anchored: Promise<Anchor>, previous?: Promise<void>): Promise<void> {
    let anchor: Anchor | undefined;
    let run: HandlerRun | undefined;
    try {
      anchor = await anchored;
      anchor.holdFor(publishes.length);
      run = this.runs.get(anchor.transactionKey);
      await previous?.catch((error) => {
        if (!isOvertaken(error)) throw error;
      });
      for (const { message: encoded, signal } of publishes) {
        const message = await encoded;
        signal?.throwIfAborted();
        await this.write(anchor, message, run?.derive(message) ?? "", signal);
      }
    } catch (cause) {
      const isCancelled = publishes.some(({ signal }) => signal?.aborted && cause === signal.reason);
      // An application's retry loop looks for the driver's own report of a conflict.
      const error = isCancelled || isConflict(cause) ? cause : explain(cause);
      if (run && !isOvertaken(error)) {
        run.failure ??= { error };
      } else {
        // The caller may never see this error: some ORMs replace it with that of their ROLLBACK.
        if (!isCancelled) this.problems.logRarely("error", "A publish has failed", describe(error));
        await anchor?.doom();
      }
      throw error;
    }
  }
}

/** Returns whether the application's own failure has undone the publish, so that the work around it may go on. */
function isOvertaken(error: unknown): boolean {
  return error instanceof NoTransaction || isAborted(error);
}

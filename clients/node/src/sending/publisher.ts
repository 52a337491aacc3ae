import type { Outgoing } from "../common/encoding.js";
import { type HandlerCall, runningCallOf } from "../common/handler-call.js";
import { openCallbackOf } from "../common/open-transactions.js";
import { describe, type Problems } from "../common/problems.js";
import { partsOf } from "../common/sizes.js";
import { within } from "../common/time.js";
import { TallyError } from "../errors.js";
import type { Anchor, Derived } from "../tables/anchor.js";
import type { Database } from "../tables/database.js";
import { explain, isAborted, isClosed, isConflict, NoTransaction } from "../tables/failures.js";
import type { Session } from "../tables/sql.js";
import { type Batch, Batches } from "./batches.js";

/** After this wait, a publish on MySQL asks whether the one before it belongs to an earlier transaction. */
const PATIENCE_MS = 1_000;
const NEEDS_TRANSACTION = "The first argument of `publish` must be your transaction. To send without one, use `send`.";

/** Writes the rows of one part of a publish through the anchor, in one statement. */
export type Write = (anchor: Anchor, messages: Derived[], signal?: AbortSignal) => Promise<void>;

/** What the publishes of one run of a handler share. */
export class HandlerRun {
  /** The first error at each anchor. The run must then fail, even if the handler has caught it. */
  readonly #failures = new Map<Anchor, { error: unknown }>();
  readonly #counts = new Map<string, number>();

  /** @param cause - the handled message's cause, from which the broker derives ids */
  constructor(private readonly cause: string) {}

  noteFailure(anchor: Anchor, error: unknown): void {
    anchor.keep();
    if (!this.#failures.has(anchor)) this.#failures.set(anchor, { error });
  }

  /** Returns the first failure that no rollback to a savepoint has undone. */
  async findFailure(db: Session): Promise<{ error: unknown } | undefined> {
    for (const [anchor, failure] of this.#failures) {
      if (await anchor.isSetIn(db).catch(() => true)) return failure;
    }
    return undefined;
  }

  /** Numbers the run's messages by topic and tag, so that the next inbox skips the copies of a repeated run. */
  derive({ topic, tag }: Outgoing): string {
    const kind = `${topic} ${tag}`;
    const count = (this.#counts.get(kind) ?? 0) + 1;
    this.#counts.set(kind, count);
    return `${this.cause}:${count}`;
  }
}

interface Publish {
  readonly messages: Promise<Outgoing[]>;
  readonly signal: AbortSignal | undefined;
  /** The running handler that publishes. */
  readonly call: HandlerCall | undefined;
}

interface Failure {
  readonly error: unknown;
  /** Whether the transaction cannot commit, so that the publishes of other batches need not call the broker. */
  readonly isDoomed: boolean;
  /** Whether the publish has found no transaction: it got a pool or another object, or the ORM has refused it. */
  readonly isStray: boolean;
  /** Whether the publish has reached a connection. A rollback to a savepoint may then have made it stray. */
  readonly isLocated: boolean;
}

/** A publish in the queue of its transaction. */
interface Queued {
  readonly batch: Batch;
  readonly outcome: Promise<Failure | undefined>;
}

/** Publishes through the application's transactions, and keeps one whose publish has failed from committing. */
export class Publisher<Tx> {
  /** The running handlers by the keys of their transactions, which a savepoint or a proxy of `tx` shares. */
  readonly runs = new Map<string, HandlerRun>();
  readonly #batches: Batches<Tx>;
  /** The last publish of each transaction that has one under way. */
  readonly #last = new Map<string, Queued>();

  constructor(
    private readonly database: Database<Tx>,
    private readonly write: Write,
    private readonly problems: Problems,
  ) {
    this.#batches = new Batches(database);
  }

  get isPostgres(): boolean {
    return this.database.isPostgres;
  }

  /**
   * Runs its statements in the caller's async context, where a proxy finds the transaction. The publishes of one
   * transaction are written one after another, so that they keep their order.
   *
   * @param encoding - returns at least one message, and throws for a bad one
   */
  async publish(tx: Tx, encoding: () => Outgoing[], signal?: AbortSignal): Promise<void> {
    const { adapter } = this.database;
    const call = runningCallOf(adapter);
    const callback = openCallbackOf(adapter.orm);
    if (Object(tx) !== tx) throw this.problems.refuse(new TallyError(NEEDS_TRANSACTION), call?.callback, callback);
    const outcome = this.#publish(tx, encoding, signal, call);
    const waiting = [call?.callback.publishes, callback?.publishes];
    for (const publishes of waiting) publishes?.add(outcome);
    const failure = await outcome.finally(() => {
      for (const publishes of waiting) publishes?.delete(outcome);
    });
    if (!failure) return;
    // The publish has not reached a transaction that it could keep from committing, but the caller's is known.
    if (failure.isStray) call?.callback.fail(failure.error);
    const isPool = tx === adapter.orm || adapter.isPool?.(tx);
    if (isPool || (failure.isStray && !failure.isLocated)) callback?.fail(failure.error);
    throw failure.error;
  }

  async #publish(
    tx: Tx,
    encoding: () => Outgoing[],
    signal?: AbortSignal,
    call?: HandlerCall,
  ): Promise<Failure | undefined> {
    // The payload is encoded now, because the caller may change it while the publish waits.
    const messages = Promise.try(encoding);
    messages.catch(() => {}); // It is awaited once there is a transaction to fail.
    const publish = { messages, signal, call };
    let failure: Failure | undefined;
    try {
      await this.#batches.join(tx, async (batch) => {
        const queued = { batch, outcome: this.#writeAfter(this.#last.get(batch.key), batch, publish) };
        this.#last.set(batch.key, queued);
        failure = await queued.outcome;
        if (this.#last.get(batch.key) === queued) this.#last.delete(batch.key);
      });
    } catch (cause) {
      failure = await this.#fail(cause, signal);
    }
    return failure;
  }

  async #writeAfter(previous: Queued | undefined, batch: Batch, publish: Publish): Promise<Failure | undefined> {
    const { signal, call } = publish;
    const run = this.runs.get(batch.transactionKey);
    let anchor: Anchor | undefined;
    try {
      anchor = await batch.anchored;
      if (previous?.batch === batch) {
        const failure = await previous.outcome;
        if (failure) return failure;
      } else if (previous) {
        const failure = await outcomeOf(previous, anchor);
        if (failure?.isDoomed) throw failure.error;
      }
      if (call && !run && (await this.#isSecondTransaction(call, anchor))) {
        const error = call.refuseSecondTransaction();
        return { error, isDoomed: await anchor.doom(), isStray: false, isLocated: true };
      }
      const parts = partsOf(await publish.messages);
      for (const part of parts) {
        signal?.throwIfAborted();
        if (part === parts.at(-1) && batch.countWrite()) anchor.endWithNextRow();
        const derived = part.map((message) => ({ ...message, derivedFrom: run?.derive(message) ?? "" }));
        await this.write(anchor, derived, signal);
      }
      return undefined;
    } catch (cause) {
      return this.#fail(cause, signal, { anchor, run });
    }
  }

  /** Judges a handler's publish outside the handler's transaction. So the database shows what no adapter has seen. */
  async #isSecondTransaction(call: HandlerCall, anchor: Anchor): Promise<boolean> {
    // Another client on the same adapter does not know the transactions of this client's handlers.
    if (!call.forbidsSecondTransaction || call.client.problems !== this.problems) return false;
    // On a pool, the anchor has ended with its own statement.
    return anchor.isSetIn(anchor.db);
  }

  /** @param place - missing if the publish has not found its connection */
  async #fail(cause: unknown, signal?: AbortSignal, place?: { anchor?: Anchor; run?: HandlerRun }): Promise<Failure> {
    const { anchor, run } = place ?? {};
    const isCancelled = signal?.aborted && cause === signal.reason;
    // An application's retry loop looks for the driver's own report of a conflict.
    const error = isCancelled || isConflict(cause) ? cause : explain(cause);
    if (run && anchor && !isOvertaken(error)) {
      run.noteFailure(anchor, error);
      return { error, isDoomed: false, isStray: false, isLocated: true };
    }
    // The caller may never see this error: some ORMs replace it with that of their ROLLBACK.
    if (!isCancelled) this.problems.logRarely("error", "A publish has failed", describe(error));
    const isDoomed = (await anchor?.doom()) ?? false;
    // A pool's connection has another key than the handler's, and nothing to doom.
    const isStray = place ? !run && !isDoomed : !isOvertaken(error);
    return { error, isDoomed, isStray, isLocated: place !== undefined };
  }
}

/** Waits for a publish of another batch, unless a rollback has left it behind on MySQL's connection. */
async function outcomeOf({ batch, outcome }: Queued, { db }: Anchor): Promise<Failure | undefined> {
  if (db.isPostgres || (await within(PATIENCE_MS, Promise.all([outcome])))) return outcome;
  const anchor = await within(PATIENCE_MS, batch.anchored).catch(() => undefined);
  return (await anchor?.isSetIn(db)) ? outcome : undefined;
}

/** Returns whether the application's own failure has undone the publish, so that the work around it may go on. */
function isOvertaken(error: unknown): boolean {
  return error instanceof NoTransaction || isAborted(error) || isClosed(error);
}

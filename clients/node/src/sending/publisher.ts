import type { Outgoing } from "../common/encoding.js";
import { describe, type Problems } from "../common/problems.js";
import { check } from "../common/settings.js";
import { Anchor } from "../tables/anchor.js";
import type { Database } from "../tables/database.js";
import { explain, isConflict } from "../tables/failures.js";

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

/** Publishes through the application's transactions, and keeps one whose publish has failed from committing. */
export class Publisher<Tx> {
  /** The running handlers by the keys of their transactions, which a savepoint or a proxy of `tx` shares. */
  readonly runs = new Map<string, HandlerRun>();
  /** The last publish of each transaction that has one under way. */
  readonly #last = new Map<Tx, Promise<void>>();

  constructor(
    private readonly database: Database<Tx>,
    private readonly write: Write,
    private readonly problems: Problems,
  ) {}

  /**
   * Runs the publishes of one transaction one after another, so that those in a `Promise.all` keep their order. When
   * one fails, so do those behind it: by their turn, the connection may be in its next transaction.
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
    const start = () => this.#publish(tx, message, signal);
    const published = this.#last.get(tx)?.then(start) ?? start();
    this.#last.set(tx, published);
    try {
      await published;
    } finally {
      if (this.#last.get(tx) === published) this.#last.delete(tx);
    }
  }

  async #publish(tx: Tx, encoded: Promise<Outgoing>, signal?: AbortSignal): Promise<void> {
    let anchor: Anchor | undefined;
    let run: HandlerRun | undefined;
    try {
      anchor = await Anchor.set(this.database.session(tx));
      run = this.runs.get(anchor.transactionKey);
      const message = await encoded;
      signal?.throwIfAborted();
      await this.write(anchor, message, run?.derive(message) ?? "", signal);
    } catch (cause) {
      const isAborted = signal?.aborted && cause === signal.reason;
      // An application's retry loop looks for the driver's own report of a conflict.
      const error = isAborted || isConflict(cause) ? cause : explain(cause);
      if (run) {
        run.failure ??= { error };
      } else {
        // The caller may never see this error: some ORMs replace it with that of their ROLLBACK.
        if (!isAborted) this.problems.logRarely("error", "A publish has failed", describe(error));
        await anchor?.doom();
      }
      throw error;
    }
  }
}

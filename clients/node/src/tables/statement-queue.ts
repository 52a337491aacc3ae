// pg deprecates a query on a client that is running one, so the client's statements on one connection take turns.
//
// The application's statements are in no queue, so its ROLLBACK can overtake a statement that waits. Most statements
// depend on an anchor, and then do nothing. But the first one of a publish sets that anchor, and would set it in the
// outer transaction or in the connection's next one. So each statement of a publish leaves a stamp in a local setting.
// If the next statement finds it, no rollback has come between the two.

const queues = new WeakMap<object, StatementQueue>();
/** The latest stamp of any connection. Stamps rise in the order in which statements are sent. */
let lastStamp = 0;

/** Sends one statement. A statement of a publish must store the stamp. */
type Send<T> = (stamp: number) => Promise<T>;

/** The client's statements on one connection. Each waits only for what the connection would run before it anyway. */
export class StatementQueue {
  /** The stamp of the statement in flight. Nothing waits while this is undefined. */
  #running: number | undefined;
  /** The stamp of the statement that ended last. */
  #ended = 0;
  /** The stamp of the latest statement that has not found its predecessor's. */
  #afterRollback = 0;
  /** These go first, because no other statement checks its predecessor's stamp. */
  readonly #locating: (() => void)[] = [];
  readonly #others: (() => void)[] = [];

  static of(connection: object): StatementQueue {
    return queues.getOrInsertComputed(connection, () => new StatementQueue());
  }

  /** Sends a statement at once if the connection is free, and otherwise in its turn. */
  run<T>(send: Send<T>): Promise<T> {
    return this.#enqueue(this.#others, send);
  }

  /**
   * Runs the first statement of a publish. Returns undefined if a rollback has overtaken it while it waited.
   *
   * @param send - also returns the stamp that it has found before it stored its own
   */
  locate<T>(send: Send<{ result: T; found: number }>): Promise<T | undefined> {
    const awaited = this.#running;
    return this.#enqueue(this.#locating, async (stamp) => {
      const { result, found } = await send(stamp);
      if (awaited === undefined) return result;
      if (found !== this.#ended) this.#afterRollback = stamp;
      return this.#afterRollback > awaited ? undefined : result;
    });
  }

  async #enqueue<T>(waiting: (() => void)[], send: Send<T>): Promise<T> {
    // Each statement is sent by its own caller, in whose async context a proxy finds the transaction.
    if (this.#running === undefined) this.#running = ++lastStamp;
    else await new Promise<void>((resolve) => waiting.push(resolve));
    const stamp = this.#running;
    try {
      return await send(stamp);
    } finally {
      const next = this.#locating.shift() ?? this.#others.shift();
      this.#ended = stamp;
      this.#running = next && ++lastStamp;
      next?.();
    }
  }
}

/**
 * One call of the application's code inside a transaction: a handler, or the callback of an ORM's `transaction`. Tasks
 * that the code starts keep it as their async context, also after its end.
 */
export class Callback {
  /** `returned` lets the transaction commit, and `failed` does not. */
  state: "running" | "returned" | "failed" = "running";
  /** The publishes that are under way. */
  readonly publishes = new Set<Promise<unknown>>();
  #failure: { error: unknown } | undefined;

  get isRunning(): boolean {
    return this.state === "running";
  }

  /** Keeps the transaction from committing, even if the application catches the error. The first error counts. */
  fail(error: unknown): void {
    this.#failure ??= { error };
  }

  /**
   * Waits for the code's result, and for the publishes that it has not awaited.
   *
   * @throws what the code has thrown, or else the error that `fail` was given
   */
  async finish<T>(result: PromiseLike<T>): Promise<T> {
    try {
      const value = await result;
      while (this.publishes.size > 0) await Promise.allSettled(this.publishes);
      if (this.#failure) throw this.#failure.error;
      this.state = "returned";
      return value;
    } catch (error) {
      this.state = "failed";
      throw error;
    }
  }
}

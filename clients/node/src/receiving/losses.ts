/** After so many lost connections, the message may be what breaks them. */
const FREE_LOSSES_MAX = 4;
const MESSAGES_MAX = 10_000;

/**
 * Counts, for each message, the database connections that have broken after its handler was called. An outage costs a
 * message one loss at most, because the next tries fail before the handler.
 */
export class Losses {
  readonly #countsById = new Map<string, number>();

  /** Counts a loss, and returns whether it is free. Otherwise it uses an attempt. */
  add(messageId: string): boolean {
    const count = (this.#countsById.get(messageId) ?? 0) + 1;
    this.#countsById.set(messageId, count);
    if (this.#countsById.size > MESSAGES_MAX) {
      const [oldest = ""] = this.#countsById.keys();
      this.#countsById.delete(oldest);
    }
    return count <= FREE_LOSSES_MAX;
  }

  forget(messageId: string): void {
    this.#countsById.delete(messageId);
  }
}

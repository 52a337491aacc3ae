import type { Received } from "../broker/protocol.js";
import { describe, type Problems, withoutParameters } from "../common/problems.js";
import { now } from "../common/time.js";
import { asksForDelay } from "../errors.js";
import { isFinalFailure } from "./handling.js";

/** The most errors in a window, so that a storm does not use up an error tracker's quota. */
const ERRORS_MAX = 10;
const WINDOW_MS = 60_000;

/** Logs a consumer's failed attempts. A dead letter is an error, which is the level that error trackers report. */
export class FailureLog {
  #windowEnd = 0;
  #deadLetters = 0;

  constructor(
    private readonly group: string,
    private readonly problems: Problems,
  ) {}

  log(message: Received, error: unknown): void {
    const { id, topic, attempt } = message;
    const subject = `Message ${id} of ${topic}`;
    const isFinal = isFinalFailure(message, error);
    if (isFinal && this.#countDeadLetter() <= ERRORS_MAX) {
      const note = this.#deadLetters === ERRORS_MAX ? " (further ones are warnings for up to a minute)" : "";
      const text = `${subject} becomes a dead letter of group ${this.group} after attempt ${attempt}${note}`;
      this.problems.log("error", `${text}: ${describe(error)}`, withoutParameters(error));
    } else if (isFinal || !asksForDelay(error)) {
      const text = `${subject} has failed in group ${this.group}, attempt ${attempt}`;
      this.problems.log("warn", `${text}: ${describe(error)}`, withoutParameters(error));
    }
  }

  /** Returns the number of dead letters in the current window, including this one. */
  #countDeadLetter(): number {
    if (now() >= this.#windowEnd) {
      this.#windowEnd = now() + WINDOW_MS;
      this.#deadLetters = 0;
    }
    return ++this.#deadLetters;
  }
}

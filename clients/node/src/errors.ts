const DELAY_MS_MAX = 86_400_000;

/** A wrong setting or call, or a failure of the broker. The message says what to do. */
export class TallyError extends Error {
  override name = "TallyError";
  /** The name of the broker's error, such as `UNKNOWN_TOPIC`, if the broker has sent one. */
  readonly code: string | undefined;
  /** Whether the same call may succeed later, as after an outage. */
  readonly retryable: boolean;

  constructor(message: string, options: { cause?: unknown; code?: string; retryable?: boolean } = {}) {
    super(message, options);
    this.code = options.code;
    this.retryable = options.retryable ?? false;
  }
}

/** Throw this from a handler to roll its work back and make the message a dead letter at once. */
export class Reject extends Error {
  override name = "Reject";
}

/** Throw this from a handler to roll its work back and get the message again after a delay. It uses an attempt. */
export class RetryLater extends Error {
  override name = "RetryLater";
  readonly delayMs: number;

  /** @param delayMs - up to a day */
  constructor(reason: string, delayMs: number) {
    super(reason);
    if (!(delayMs >= 0 && delayMs <= DELAY_MS_MAX)) {
      throw new TallyError(`The delay of RetryLater must be from 0 to ${DELAY_MS_MAX} ms, not ${delayMs}.`);
    }
    this.delayMs = delayMs;
  }
}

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
    this.delayMs = checkDelay("RetryLater", delayMs);
  }
}

/** Like {@link RetryLater}, but it uses no attempt and is no failure. So the handler must set its own deadline. */
export class Postpone extends Error {
  override name = "Postpone";
  readonly delayMs: number;

  /** @param delayMs - up to a day */
  constructor(delayMs: number) {
    super(`The handler has postponed its message by ${delayMs} ms.`);
    this.delayMs = checkDelay("Postpone", delayMs);
  }
}

/** Throw this from a saga's action to roll its work back and compensate the earlier steps. Elsewhere it rejects. */
export class Decline extends Reject {
  override name = "Decline";

  /** @param reason - the starter gets its first 500 characters */
  constructor(reason: string) {
    super(reason || "declined");
  }
}

/** Returns whether a handler has asked to get its message again after a delay. */
export function asksForDelay(error: unknown): error is RetryLater | Postpone {
  return error instanceof RetryLater || error instanceof Postpone;
}

function checkDelay(name: string, delayMs: number): number {
  if (delayMs >= 0 && delayMs <= DELAY_MS_MAX) return delayMs;
  throw new TallyError(`The delay of ${name} must be from 0 to ${DELAY_MS_MAX} ms, not ${delayMs}.`);
}

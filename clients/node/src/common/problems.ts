import { TallyError } from "../errors.js";
import type { Logger } from "../types.js";
import type { Callback } from "./callback.js";
import { now } from "./time.js";

const REPEAT_AFTER_MS = 60_000;
const CAUSES_MAX = 8;
/** A loop that has failed on every try for so long is stalled. */
const STALLED_AFTER_MS = 10_000;

/** Returns an error and the errors that it wraps. Each ORM has its own field for that. */
export function causesOf(error: unknown): Record<string, unknown>[] {
  const causes: Record<string, unknown>[] = [];
  let next = error;
  while (typeof next === "object" && next !== null && causes.length < CAUSES_MAX) {
    const cause = next as Record<string, unknown>;
    causes.push(cause);
    next = cause.cause ?? cause.driverError ?? cause.driverAdapterError ?? cause.original ?? cause.meta;
  }
  return causes;
}

/** Drizzle's own message lists the statement's parameters, which may be the contents of a message. */
function unwrappedCausesOf(error: unknown): Record<string, unknown>[] {
  return causesOf(error).filter((each) => !("params" in each && each.cause));
}

/** On MySQL, Knex puts the statement and its values before the driver's message. */
function messageOf({ message, sql, sqlMessage }: Record<string, unknown>): unknown {
  return (sql && sqlMessage) || message;
}

/** Returns the first errors inside an AggregateError, at any depth. Any other error has none. */
function membersOf(error: unknown): unknown[] {
  const found = [error];
  // The loop also visits what it appends. The limit ends a cycle.
  for (const each of found) {
    if (each instanceof AggregateError && Array.isArray(each.errors)) {
      found.push(...each.errors.slice(0, CAUSES_MAX + 1 - found.length));
    }
  }
  return found.slice(1).filter((each) => !(each instanceof AggregateError));
}

/** Returns the error itself, or a copy for the log if Drizzle, TypeORM or mysql2 has attached a statement's values. */
export function withoutParameters(error: unknown): unknown {
  const attached = [error, ...membersOf(error)].flatMap(causesOf);
  if (!attached.some((each) => "params" in each || "parameters" in each || "sql" in each)) return error;
  let copy: Error | undefined;
  for (const cause of unwrappedCausesOf(error).reverse()) {
    const { name, code } = cause;
    const message = String(messageOf(cause));
    const stack = cause.stack && String(cause.stack).replace(String(cause.message), () => message);
    copy = Object.assign(new Error(message, copy && { cause: copy }), { name, stack, code });
  }
  return copy;
}

/** Returns one line about an error. */
export function describe(error: unknown): string {
  const members = membersOf(unwrappedCausesOf(error)[0]).map(describeOne);
  return members.length > 0 ? `${describeOne(error)}: ${members.join("; ")}` : describeOne(error);
}

function describeOne(error: unknown): string {
  const [cause] = unwrappedCausesOf(error);
  const text = cause ? messageOf(cause) || cause.code || cause.name || "an object that is no Error" : error;
  return String(text).replace(/\s+/g, " ").trim();
}

/** Logs what goes wrong in the background, and remembers what is still failing for the health state. */
export class Problems {
  readonly #logger: Logger;
  readonly #failing = new Map<string, string>();
  readonly #loopFailsSince = new Map<string, number>();
  readonly #loggedAt = new Map<string, number>();
  readonly #notices: (() => string | undefined)[] = [];

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  get current(): string[] {
    const failing = [...this.#failing];
    const stalled = failing.filter(
      ([activity]) => now() - (this.#loopFailsSince.get(activity) ?? Infinity) >= STALLED_AFTER_MS,
    );
    return [
      ...failing.map(([activity, cause]) => `${activity} fails: ${cause}`),
      ...stalled.map(([activity, cause]) => `${activity} keeps failing: ${cause}`),
    ];
  }

  /** The problems that leave the client ready, because all its other work goes on. */
  get notices(): string[] {
    // A start that has failed and is repeated adds its notices again.
    return [...new Set(this.#notices.flatMap((current) => current() ?? []))];
  }

  /** @param current - returns the text while the problem lasts */
  addNotice(current: () => string | undefined): void {
    this.#notices.push(current);
  }

  /** Like `report`, for a background loop. If its failures last, it gets a second line, which all libraries share. */
  reportLoop(activity: string, error: unknown): void {
    if (!this.#loopFailsSince.has(activity)) this.#loopFailsSince.set(activity, now());
    this.report(activity, error);
  }

  /** Marks the activity as failing until `clear`. */
  report(activity: string, error: unknown): void {
    const isFromBroker = error instanceof TallyError && error.code !== undefined;
    this.mark(activity, isFromBroker ? `${describe(error)} (reported by the broker)` : describe(error));
    this.logRarely("error", `${activity} fails, and is being retried`, describe(error));
  }

  /** Like `report`, but it logs nothing. */
  mark(activity: string, cause: string): void {
    this.#failing.set(activity, cause);
  }

  clear(activity: string): void {
    this.#failing.delete(activity);
    this.#loopFailsSince.delete(activity);
  }

  /**
   * Logs a refusal where it happens, because the application may swallow it. Its stack names the refused line.
   *
   * @param callbacks - those whose transactions must not commit after the refusal
   * @returns the error, for the caller to throw
   */
  refuse(error: TallyError, ...callbacks: (Callback | undefined)[]): TallyError {
    for (const callback of callbacks) callback?.fail(error);
    this.log("error", error.message, withoutParameters(error));
    return error;
  }

  /** Logs an event at most once a minute. Only the detail may vary, because each event is remembered. */
  logRarely(level: keyof Logger, event: string, detail: string): void {
    if (now() - (this.#loggedAt.get(event) ?? -Infinity) < REPEAT_AFTER_MS) return;
    this.#loggedAt.set(event, now());
    this.log(level, `${event}: ${detail}`);
  }

  /** Logs what is no problem, but must be seen. */
  inform(text: string): void {
    this.log(this.#logger.info ? "info" : "warn", text);
  }

  log(level: keyof Logger, text: string, ...thrown: [unknown?]): void {
    try {
      this.#logger[level]?.(`TallyMQ: ${text}`, ...thrown);
    } catch {
      // A broken logger must not end a background loop.
    }
  }
}

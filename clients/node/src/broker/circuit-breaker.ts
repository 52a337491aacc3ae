import { now } from "../common/time.js";
import { TallyError } from "../errors.js";

/** Lets a load balancer drop a dead node, when it is the only address. */
const UNREACHABLE_MS_MIN = 3_000;

/** A node gave no answer, answered that it cannot serve now, or refused the request itself. */
export type FailureKind = "unreachable" | "unavailable" | "refused";

/** One publish, with its retries. */
export interface Permit {
  readonly successesBefore: number;
}

/**
 * Keeps publishes from waiting for a broker that is known to be down, because each holds a database connection. While
 * the circuit is open, one publish at a time is the probe, and the others fail at once.
 *
 * The circuit opens when every node has been unreachable for a while, or when a publish has run out of time and no
 * other has succeeded meanwhile. An election does neither: the other nodes answer, and it ends before the timeout.
 */
export class CircuitBreaker {
  /** The addresses that have failed since any node last answered. */
  readonly #unreachable = new Set<string>();
  #unreachableSince = 0;
  /** Each failure renews it. Without publishes, nothing is known for long, so the circuit closes by itself. */
  #openUntil = 0;
  #successes = 0;
  #probe: Permit | undefined;

  /** @param addresses - returns those of all nodes, which change with the answers of DNS */
  constructor(
    private readonly addresses: () => string[],
    private readonly openMs: number,
  ) {}

  /** Admits a publish, which the caller must end. Throws a retryable TallyError if another is the probe. */
  begin(): Permit {
    const permit = { successesBefore: this.#successes };
    if (this.mayGoOn(permit)) return permit;
    const text = "The broker is down, so the message is not sent. Another publish is waiting for it. Try again later.";
    throw new TallyError(text, { retryable: true });
  }

  /** Returns whether to make another attempt. In an open circuit, the first to ask becomes the probe. */
  mayGoOn(permit: Permit): boolean {
    if (now() >= this.#openUntil) return true;
    this.#probe ??= permit;
    return this.#probe === permit;
  }

  noteSuccess(): void {
    this.#successes++;
    this.#unreachable.clear();
    this.#openUntil = 0;
  }

  noteFailure(address: string, kind: FailureKind): void {
    if (kind === "refused") {
      this.noteSuccess(); // A refusal, such as a quota's, shows a working broker.
    } else if (kind === "unavailable") {
      this.#unreachable.clear();
    } else {
      if (this.#unreachable.size === 0) this.#unreachableSince = now();
      this.#unreachable.add(address);
      const hasLasted = now() - this.#unreachableSince >= UNREACHABLE_MS_MIN;
      if (hasLasted && this.addresses().every((each) => this.#unreachable.has(each))) this.#open();
    }
  }

  noteTimeout(permit: Permit): void {
    if (this.#successes === permit.successesBefore) this.#open();
  }

  end(permit: Permit): void {
    if (this.#probe === permit) this.#probe = undefined;
  }

  #open(): void {
    this.#openUntil = now() + this.openMs;
  }
}

import { setTimeout } from "node:timers/promises";
import type { Received } from "../broker/protocol.js";
import type { Problems } from "../common/problems.js";
import type { Subscription } from "../common/settings.js";
import { now } from "../common/time.js";
import { adviceFor, selectBlockers } from "../tables/blockers.js";
import type { Database } from "../tables/database.js";
import { LONG_WAIT_MS, RowWait, SHORT_WAIT_MS, UNLIMITED_MS } from "../tables/row-wait.js";

const MESSAGES_MAX = 10_000;
/** A message that has not come back this long after its delay has gone to another consumer. */
const FORGET_AFTER_MS = 30_000;
const DELAY_MS_MIN = 1_000;
const DELAY_MS_MAX = 30_000;
/** Limits the delay of a few messages, whose tries cost little. */
const DELAY_MS_PER_MESSAGE = 4_000;
const LOOK_UP_AFTER_MS = 8_000;
const LOOK_UP_EVERY_MS = 15_000;
const LOOK_PAUSE_MS = 250;
const REPORT_AFTER_MS = 10_000;
const WARN_EVERY_MS = 60_000;
/** How long after a sign of a lost worker MySQL's waits get the limit. */
const WARY_MS = 60_000;

/** A message whose latest try was blocked. */
interface Block {
  /** When its first blocked try began. */
  readonly since: number;
  /** Such a block is a problem from its first try, because the holder has outlasted a lease already. */
  readonly wasSuspect: boolean;
  /** When its latest try ended. */
  triedAt: number;
  expiresAt: number;
  /** The ids of the sessions that its latest look-up has found. */
  blockers: readonly string[];
}

/** One try of a message. */
export interface Try {
  readonly id: string;
  /** What is known of the message. It is kept only if the try is blocked. */
  readonly block: Block;
  readonly wait: RowWait;
}

/** The messages of one consumer whose rows another session holds. It paces their tries, and names that session. */
export class Blocks {
  /** By the message's id, the oldest first. */
  readonly #blocks = new Map<string, Block>();
  #waryUntil: number | undefined;
  #lookUpAt = 0;
  /** The id of the message whose blocker is being looked up, while its try waits. */
  #watched: string | undefined;
  #warnAt = 0;
  #warnedOf: readonly string[] = [];

  constructor(
    private readonly subscription: Pick<Subscription<unknown>, "topic" | "group">,
    private readonly database: Pick<Database<unknown>, "isPostgres" | "isMariaDb" | "transaction">,
    private readonly problems: Problems,
  ) {
    problems.addNotice(() => this.#describe());
  }

  /** Call this outside a handler's transaction. */
  begin({ id, suspect, attempt }: Received, maySetLimit: boolean): Try {
    this.#forgetExpired();
    const beganAt = now();
    if (this.#waryUntil === undefined || suspect || attempt > 1) this.#waryUntil = beganAt + WARY_MS;
    const block = this.#blocks.get(id) ?? firstBlock(beganAt, suspect);
    // The database shows a blocker only while somebody waits for it, so a look-up needs the long wait.
    const isDue = beganAt - block.since >= LOOK_UP_AFTER_MS && beganAt >= this.#lookUpAt;
    if (isDue) this.#lookUpAt = beganAt + LOOK_UP_EVERY_MS;
    const isFirst = this.#blocks.size === 0;
    if (isDue || (isFirst && suspect)) void this.#lookUp(id, block);
    const wantedMs = isDue || isFirst ? LONG_WAIT_MS : SHORT_WAIT_MS;
    const limitMs = maySetLimit ? wantedMs : UNLIMITED_MS;
    return { id, block, wait: new RowWait(limitMs, this.database.isMariaDb, beganAt < this.#waryUntil) };
  }

  /** Returns how long the message should stay away. */
  noteBlocked({ id, block }: Try): number {
    const triedAt = now();
    if (this.#watched === id) this.#watched = undefined;
    this.#blocks.set(id, block);
    if (this.#blocks.size > MESSAGES_MAX) this.#blocks.delete(this.#blocks.keys().next().value as string);
    // Only time tells a short lock from a lost worker. So a key waits at most a third longer than its lock lasts.
    const backoffMs = Math.min((triedAt - block.since) / 3, this.#blocks.size * DELAY_MS_PER_MESSAGE);
    const delayMs = Math.min(Math.max(DELAY_MS_MIN, backoffMs), DELAY_MS_MAX);
    block.triedAt = triedAt;
    block.expiresAt = triedAt + delayMs + FORGET_AFTER_MS;
    this.#waryUntil = triedAt + WARY_MS;
    if (isLasting(block)) this.#warn();
    return delayMs;
  }

  noteUnblocked({ id }: Received): void {
    if (this.#watched === id) this.#watched = undefined;
    this.#blocks.delete(id);
  }

  /** Asks on another connection while the try waits. Without the grant or a free connection, the blocker is unknown. */
  async #lookUp(id: string, block: Block): Promise<void> {
    this.#watched = id;
    const { database } = this;
    let blockers: string[] = [];
    try {
      for (let looks = 0; looks < LONG_WAIT_MS / LOOK_PAUSE_MS && blockers.length === 0; looks++) {
        await setTimeout(LOOK_PAUSE_MS, undefined, { ref: false });
        if (this.#watched !== id) break;
        blockers = await database.transaction((db) => selectBlockers(db, database.isMariaDb));
      }
    } catch {
      // The advice then says how an administrator finds it.
    }
    block.blockers = blockers;
  }

  #warn(): void {
    const blockers = this.#blockers();
    if (now() < this.#warnAt && blockers.every((id) => this.#warnedOf.includes(id))) return;
    this.#warnAt = now() + WARN_EVERY_MS;
    this.#warnedOf = blockers;
    const text = this.#describe();
    if (text) this.problems.log("warn", text);
  }

  #describe(): string | undefined {
    this.#forgetExpired();
    const blocks = [...this.#blocks.values()];
    if (!blocks.some(isLasting)) return undefined;
    const { topic, group } = this.subscription;
    const count = blocks.length === 1 ? "1 blocked message" : `${blocks.length} blocked messages`;
    const oldestS = Math.round((now() - Math.min(...blocks.map(({ since }) => since))) / 1_000);
    return (
      `The consumer of ${topic}, group ${group}, has ${count}, the oldest for ${oldestS} s. Another database session ` +
      "holds their rows in TallyMQ's tables: a slow handler, or one whose machine is gone. They wait without using " +
      `attempts. ${adviceFor(this.#blockers(), this.database.isPostgres)}`
    );
  }

  #blockers(): string[] {
    return [...new Set([...this.#blocks.values()].flatMap(({ blockers }) => blockers))];
  }

  #forgetExpired(): void {
    const time = now();
    for (const [id, { expiresAt }] of this.#blocks) if (expiresAt <= time) this.#blocks.delete(id);
  }
}

/** Returns the block of a message whose first try begins at this time. */
export function firstBlock(since: number, wasSuspect: boolean): Block {
  return { since, wasSuspect, triedAt: since, expiresAt: 0, blockers: [] };
}

function isLasting({ since, triedAt, wasSuspect }: Block): boolean {
  return wasSuspect || triedAt - since >= REPORT_AFTER_MS;
}

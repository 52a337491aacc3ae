// A client of the simple gRPC API for any application on PostgreSQL. It follows docs/guides/other-languages.md.
import { setMaxListeners } from "node:events";
import { setTimeout } from "node:timers/promises";
import { BrokerConnection } from "./broker.js";
import { answerChecks } from "./check.js";
import { consume } from "./consume.js";
import { type Context, DEFAULTS, type Settings } from "./context.js";
import { repeat, report, Unavailable } from "./errors.js";
import { recordServer } from "./identity.js";
import { applyOnce, type Handler } from "./inbox.js";
import { type Publish, transaction } from "./send.js";

export { type Database, postgres } from "./database.js";
export { OutcomeUnknown, Reject } from "./errors.js";
export { createPool } from "./pool.js";
export { BrokerConnection, type Publish };

const RECORD_SERVER_EVERY_MS = 60_000;
const RELEASE_MS_MAX = 2000;

/** Sends and receives for one group. It answers the group's checks until it is closed. */
export class Tally<Db> {
  readonly context: Context<Db>;
  private readonly stop = new AbortController();
  private readonly abandon = new AbortController();
  private readonly loops: Promise<void>[];
  private readonly transactions = new Set<Promise<unknown>>();

  constructor({ broker = new BrokerConnection(), ...settings }: Settings<Db>) {
    const { signal } = this.stop;
    this.context = { ...DEFAULTS, ...settings, broker, stopping: signal, abandoning: this.abandon.signal };
    setMaxListeners(0, this.abandon.signal); // Each transaction listens.
    this.loops = [
      repeat(signal, () => answerChecks(this.context)),
      repeat(signal, async () => {
        await settings.database((_db, sql) => recordServer(sql));
        await setTimeout(RECORD_SERVER_EVERY_MS, null, { signal });
      }),
    ];
  }

  /** Commits the rows and the messages of work together. After any error but OutcomeUnknown, neither has committed. */
  transaction<T>(work: (db: Db, publish: Publish) => Promise<T>): Promise<T> {
    const running = transaction(this.context, work);
    this.transactions.add(running);
    return running.finally(() => this.transactions.delete(running));
  }

  /** Starts workers that apply each message of the topic once. A handler that throws is rolled back and retried. */
  consume(topic: string, handle: Handler<Db>, workers = 1): void {
    for (let worker = 0; worker < workers; worker++) {
      this.loops.push(consume(this.context, topic, (message) => applyOnce(this.context, message, handle)));
    }
  }

  /**
   * Stops receiving, and gives the running handlers and transactions timeoutMs to finish. Then it rolls them back, and
   * takes at most 2 s more to release their messages. End the pool afterwards.
   */
  async close(timeoutMs = 20_000): Promise<void> {
    this.stop.abort();
    const ended = Promise.all(this.loops).then(() => Promise.allSettled(this.transactions));
    const endsWithin = (ms: number) => Promise.race([ended, setTimeout(ms, false, { ref: false })]);
    if (!(await endsWithin(timeoutMs))) {
      this.abandon.abort(
        new Unavailable(`close() gave up after ${timeoutMs} ms: unfinished callbacks are rolled back`),
      );
      report(this.abandon.signal.reason);
      await endsWithin(RELEASE_MS_MAX);
    }
    this.context.broker.client.close();
  }
}

import { randomUUID } from "node:crypto";
import { Broker } from "./broker/broker.js";
import { declareTopic, requireOrder } from "./broker/topics.js";
import type { Outgoing } from "./common/encoding.js";
import type { Problems } from "./common/problems.js";
import type { Settings, Subscription } from "./common/settings.js";
import { abortable, now, within } from "./common/time.js";
import { Consumer } from "./receiving/consumer.js";
import { Gate } from "./receiving/gate.js";
import { HalfMessages } from "./sending/halves.js";
import { Home } from "./sending/home.js";
import { Publisher, type Write } from "./sending/publisher.js";
import { Database } from "./tables/database.js";
import { requireTables } from "./tables/schema.js";
import { sql } from "./tables/sql.js";

/** What a shutdown has for its last calls, even if handlers have used all of its time. */
const LAST_CALLS_MS = 2_000;

/** A started client, with a broker or with the test mode in its place. */
export interface Engine<Tx> {
  readonly publisher: Publisher<Tx>;
  /** Fails for a missing table, topic or grant. No handler runs yet. */
  verify(subscriptions: readonly Subscription<Tx>[]): Promise<void>;
  subscribe(subscription: Subscription<Tx>): void;
  send(message: Outgoing, signal?: AbortSignal): Promise<string>;
  close(timeoutMs: number): Promise<void>;
}

/** Connects the senders and consumers to the broker, and stops them in the right order. */
export class BrokerEngine<Tx> implements Engine<Tx> {
  readonly publisher: Publisher<Tx>;
  readonly #broker: Broker;
  readonly #halves: HalfMessages;
  readonly #gate: Gate;
  readonly #consumers = new Map<Subscription<Tx>, Consumer<Tx>>();
  readonly #stopped = new AbortController();
  readonly #loops: Promise<void>;

  private constructor(
    private readonly settings: Settings<Tx>,
    private readonly database: Database<Tx>,
    home: Home,
    private readonly problems: Problems,
  ) {
    this.#broker = new Broker(settings);
    this.#halves = new HalfMessages(settings, this.#broker, database, home, problems);
    this.#gate = new Gate(settings.poolSize);
    const write: Write =
      settings.mode === "relay"
        ? (anchor, message, derivedFrom) => anchor.insertForRelay(message, derivedFrom)
        : (...publish) => this.#halves.write(...publish);
    this.publisher = new Publisher(database, write, problems);
    // These also run for the relay, since half messages may be left from before a change of mode.
    this.#loops = this.#halves.runUntil(this.#stopped.signal);
  }

  static async open<Tx>(settings: Settings<Tx>, problems: Problems): Promise<BrokerEngine<Tx>> {
    const database = await Database.open(settings.database);
    const tables = settings.mode === "relay" ? sql`tallymq_txn, tallymq_messages` : sql`tallymq_txn`;
    await database.transaction((db) => requireTables(db, tables));
    return new BrokerEngine(settings, database, await Home.open(database), problems);
  }

  async verify(subscriptions: readonly Subscription<Tx>[]): Promise<void> {
    // Any call shows a wrong address, certificate or token. A sender through the relay can start without a broker.
    if (this.settings.mode === "half") await this.#broker.call("ListTopics", { limit: 1 });
    for (const topic of this.settings.topics) await declareTopic(this.#broker, topic);
    for (const { topic, order } of subscriptions) if (order) await requireOrder(this.#broker, topic, order);
    for (const subscription of subscriptions) await this.#consumerOf(subscription).verify();
  }

  subscribe(subscription: Subscription<Tx>): void {
    this.#consumerOf(subscription).run();
  }

  async send(message: Outgoing, signal?: AbortSignal): Promise<string> {
    const call = this.#broker.call("Send", { messages: [message], requestId: randomUUID() }, 0, signal);
    const { messageIds } = await abortable(call, signal);
    return messageIds[0] as string;
  }

  async close(timeoutMs: number): Promise<void> {
    const deadline = now() + timeoutMs;
    const consumers = [...this.#consumers.values()];
    await Promise.all(consumers.map((consumer) => consumer.stop(timeoutMs)));
    const lastDeadline = Math.max(deadline, now() + LAST_CALLS_MS);
    await within(lastDeadline - now(), Promise.all([this.#halves.flush(), ...consumers.map((each) => each.flush())]));
    this.#stopped.abort();
    this.#broker.close();
    // The application may close its pool next.
    await within(lastDeadline - now(), this.#loops);
  }

  #consumerOf(subscription: Subscription<Tx>): Consumer<Tx> {
    const { database, publisher, problems } = this;
    const shared = { broker: this.#broker, gate: this.#gate, database, publisher, problems };
    const consumer = this.#consumers.get(subscription) ?? new Consumer(subscription, shared);
    this.#consumers.set(subscription, consumer);
    return consumer;
  }
}

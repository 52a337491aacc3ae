import { decode, encode, type Outgoing } from "./common/encoding.js";
import type { Problems } from "./common/problems.js";
import { check, type Settings, type Subscription } from "./common/settings.js";
import type { Engine } from "./engine.js";
import { runHandler } from "./receiving/handling.js";
import { Publisher, type Write } from "./sending/publisher.js";
import { Database } from "./tables/database.js";
import { selectMarkers } from "./tables/markers.js";
import { requireTables } from "./tables/schema.js";
import { chunksOf, randomId, sql } from "./tables/sql.js";
import type { PublishedMessage, PublishOptions, Testing, Topic } from "./types.js";

const RECORDED_MAX = 100_000;

interface Recorded {
  readonly message: Outgoing;
  /** The id of its marker, or undefined if it was sent without a transaction. */
  readonly markerId?: string;
}

/** Keeps messages in memory. Their markers are real, so the database still decides which of them count. */
export class TestEngine<Tx> implements Engine<Tx>, Testing {
  readonly publisher: Publisher<Tx>;
  readonly #subscriptions: Subscription<Tx>[] = [];
  #recorded: Recorded[] = [];

  private constructor(
    private readonly database: Database<Tx>,
    problems: Problems,
  ) {
    const write: Write = async (anchor, message) => {
      const markerId = randomId();
      this.#record({ message, markerId });
      await anchor.insertMarker(markerId);
    };
    this.publisher = new Publisher(database, write, problems);
  }

  static async open<Tx>(settings: Settings<Tx>, problems: Problems): Promise<TestEngine<Tx>> {
    return new TestEngine(await Database.open(settings.database), problems);
  }

  verify(): Promise<void> {
    return this.database.transaction((db) => requireTables(db, sql`tallymq_txn`));
  }

  subscribe(subscription: Subscription<Tx>): void {
    this.#subscriptions.push(subscription);
  }

  async send(message: Outgoing): Promise<string> {
    this.#record({ message });
    return randomId();
  }

  async close(): Promise<void> {}

  async published(): Promise<PublishedMessage[]> {
    const recorded = [...this.#recorded];
    const committed = new Set<string>();
    for (const ids of chunksOf(recorded.flatMap(({ markerId }) => markerId ?? []))) {
      for (const id of await this.database.transaction((db) => selectMarkers(db, ids))) committed.add(id);
    }
    return recorded.filter(({ markerId }) => !markerId || committed.has(markerId)).map(({ message }) => show(message));
  }

  async deliver(topic: string | Topic, payload: unknown, options: PublishOptions = {}): Promise<void> {
    const received = { ...encode(topic, payload, options), id: randomId(), attempt: 1 };
    const subscriptions = this.#subscriptions.filter((each) => each.topic === received.topic);
    check(subscriptions.length > 0, `The topic ${received.topic} has no handler.`);
    const signal = options.signal ?? new AbortController().signal;
    for (const { handler, parse } of subscriptions) {
      await this.database.adapter.transaction(async (tx) => {
        const handle = () => handler(decode(received, parse, signal), tx);
        const failure = await runHandler(this.database.session(tx), this.publisher, "", handle);
        if (failure) throw failure.error;
      });
    }
  }

  clear(): void {
    this.#recorded = [];
  }

  #record(recorded: Recorded): void {
    check(this.#recorded.length < RECORDED_MAX, `${RECORDED_MAX} messages are recorded. Call \`testing.clear()\`.`);
    this.#recorded.push(recorded);
  }
}

function show({ body, deliveryTimeMs, ...rest }: Outgoing): PublishedMessage {
  const payload = rest.headers["content-type"] === "application/json" ? JSON.parse(body.toString()) : body;
  return { ...rest, payload, deliverAt: deliveryTimeMs ? new Date(deliveryTimeMs) : undefined };
}

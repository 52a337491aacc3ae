import { now, within } from "../common/time.js";
import { TallyError } from "../errors.js";

const FRESH_MS = 2_000;
const WAIT_MS_MAX = 1_000;
const TOPICS_MAX = 4_096;

interface Topic {
  layout: string;
  freshUntil: number;
  isUnreachable: boolean;
  /** Resolves once the latest lookup has ended, or has taken too long. */
  ready?: Promise<void>;
}

/** Gives new requests their topics' layouts, with which they use added shards and avoid those without a leader. */
export class Layouts {
  readonly #topics = new Map<string, Topic>();
  readonly #waitMs: number;

  constructor(
    private readonly lookUp: (topic: string) => Promise<{ layout: string }>,
    timeoutMs: number,
  ) {
    this.#waitMs = Math.min(WAIT_MS_MAX, timeoutMs / 10);
  }

  /** Puts layouts into the request, where they stay for its retries, and runs the call that sends it. */
  async place<R>(request: { messages?: { topic?: string; key?: string }[] }, call: () => Promise<R>): Promise<R> {
    const plain = request.messages ?? [];
    // A layout can give a key another queue, and is not always at hand. A key must keep one queue.
    if (plain.some(({ key }) => key)) return call();
    const topics = plain.map(({ topic = "" }) => this.#topic(topic));
    for (const topic of topics) await topic.ready;
    request.messages = plain.map((message, index) => {
      const layout = topics[index]?.layout;
      return layout ? { ...message, topic: "", layout } : message;
    });
    return call();
  }

  #topic(name: string): Topic {
    let topic = this.#topics.get(name);
    if (!topic) {
      if (this.#topics.size >= TOPICS_MAX) this.#topics.clear();
      topic = { layout: "", freshUntil: 0, isUnreachable: false };
      this.#topics.set(name, topic);
    }
    // An outdated layout is safe, so a lookup never fails a publish, nor delays it for long.
    if (now() >= topic.freshUntil) {
      topic.ready = within(topic.isUnreachable ? 0 : this.#waitMs, this.#refresh(name, topic));
    }
    return topic;
  }

  async #refresh(name: string, topic: Topic): Promise<void> {
    topic.freshUntil = Number.POSITIVE_INFINITY;
    try {
      topic.layout = (await this.lookUp(name)).layout;
      topic.isUnreachable = false;
    } catch (error) {
      topic.isUnreachable = error instanceof TallyError && error.retryable;
      if (!topic.isUnreachable) topic.layout = "";
    }
    topic.freshUntil = now() + FRESH_MS;
  }
}

import { randomBytes } from "node:crypto";
import type { TestContext } from "node:test";
import { noDatabase, type SagaCommand, Tally } from "tallymq";
import { NODES, type Service, waitFor } from "./support.js";

interface Reply {
  outcome: string;
  detail: unknown;
}

/** Sends a saga's commands to a service, and reads its replies. */
export class Starter {
  readonly #replies: Reply[] = [];
  readonly #stepPrefix = randomBytes(22).toString("hex");

  private constructor(private readonly service: Service) {}

  static async start(t: TestContext, service: Service): Promise<Starter> {
    const starter = new Starter(service);
    const replies = { name: `${service.name}.replies`, queues: 1 };
    const tally = new Tally({ service: service.name, nodes: NODES, database: noDatabase, topics: [replies] });
    t.after(() => tally.close());
    tally.handle<Reply>(replies, ({ payload: { outcome, detail } }) => starter.#replies.push({ outcome, detail }));
    await tally.start();
    return starter;
  }

  /** @param id - a hexadecimal digit */
  stepOf(id: string): string {
    return `${this.#stepPrefix}0${id}`;
  }

  async send(id: string, phase: SagaCommand["phase"], replyTo: string): Promise<void> {
    const { name, tally } = this.service;
    const step = this.stepOf(id);
    const fields = { id, name, phase, step, group: name, topic: name, "reply-to": replyTo, results: "[]" };
    const headers = Object.fromEntries(
      Object.entries(fields).map(([field, value]) => [`tallymq-saga-${field}`, value]),
    );
    await tally.send(name, id, { key: "k", headers });
  }

  async ask(id: string, phase: SagaCommand["phase"]): Promise<Reply | undefined> {
    await this.send(id, phase, `${this.service.name}.replies`);
    await waitFor("the reply", () => this.#replies.length > 0);
    return this.#replies.shift();
  }
}

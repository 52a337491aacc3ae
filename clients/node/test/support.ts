// What the tests share. tests/clients/node starts the servers, and passes their addresses in the environment.
import { randomBytes } from "node:crypto";
import type { TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { type HandleOptions, type Message, Tally, type TallyOptions, type Topic } from "tallymq";
import { open, run, type Stack } from "./stacks.js";

export const DATABASE_URL = process.env.TEST_DATABASE as string;
export const NODES = (process.env.TEST_NODES as string).split(",");
export const IS_POSTGRES = DATABASE_URL.startsWith("postgresql:");
export const SLEEP = IS_POSTGRES ? "SELECT pg_sleep(3600)::text" : "SELECT SLEEP(3600)";
const DEADLINE_MS = 120_000;

export async function waitFor(what: string, look: () => unknown): Promise<void> {
  const deadline = Date.now() + DEADLINE_MS;
  while (!(await look())) {
    if (Date.now() > deadline) throw new Error(`Waited in vain for ${what}.`);
    await setTimeout(10);
  }
}

/** A service with its own topic of one queue, and its own table of labels. */
export class Service {
  readonly name = `s${randomBytes(6).toString("hex")}`;
  readonly topic: Topic<string> = { name: this.name, order: "key", queues: 1 };
  /** Without the failures of background loops, which a busy machine can cause and a retry mends. */
  readonly logs: string[] = [];
  /** The errors that came with the logs. */
  readonly logged: unknown[] = [];
  readonly tally: Tally;

  private constructor(
    readonly stack: Stack,
    options: Partial<TallyOptions<unknown>>,
  ) {
    const log = (text: string, ...thrown: unknown[]) => {
      if (!text.includes("is being retried")) this.logs.push(text);
      this.logged.push(...thrown);
    };
    this.tally = new Tally({
      service: this.name,
      nodes: NODES,
      database: stack.adapter,
      topics: [this.topic],
      // No check covers for the client.
      checkAfterMs: 3_600_000,
      logger: { info: () => {}, warn: log, error: log },
      ...options,
    });
  }

  static async create(t: TestContext, stack = "driver", options: Partial<TallyOptions<unknown>> = {}, poolSize = 10) {
    const service = new Service(await open(stack, DATABASE_URL, poolSize), options);
    t.after(async () => {
      await service.tally.close();
      await service.stack.close();
    });
    await service.tally.migrate();
    await service.sql(`CREATE TABLE ${service.name} (label VARCHAR(40))`);
    return service;
  }

  static async start(...settings: Parameters<typeof Service.create>): Promise<Service> {
    const service = await Service.create(...settings);
    await service.tally.start();
    return service;
  }

  sql(text: string, tx = this.stack.pool) {
    return run(this.stack, tx, text);
  }

  transaction(work: (tx: unknown) => Promise<unknown>) {
    return this.stack.adapter.transaction(async (tx) => void (await work(tx)));
  }

  /** Runs the work in a savepoint, which a failure rolls back. The work may get another object as `tx`. */
  async savepoint(tx: unknown, work: (tx: unknown) => Promise<unknown>) {
    if (this.stack.nest) return this.stack.nest(tx, work);
    await this.sql("SAVEPOINT part", tx);
    try {
      return await work(tx);
    } catch (error) {
      await this.sql("ROLLBACK TO SAVEPOINT part", tx);
      throw error;
    }
  }

  write(tx: unknown, label: string) {
    return this.sql(`INSERT INTO ${this.name} VALUES ('${label}')`, tx);
  }

  publish(tx: unknown, label: string) {
    return this.tally.publish(tx, this.topic, label, { key: "k" });
  }

  async rows(): Promise<unknown[]> {
    return (await this.sql(`SELECT label FROM ${this.name} ORDER BY label`)).map(({ label }) => label);
  }

  /** Handles the messages up to a last one. They have one key, so none that is still undecided can be missed. */
  async received(handle?: (message: Message<string>, tx: unknown) => unknown, options?: HandleOptions) {
    const labels: string[] = [];
    await this.tally.send(this.topic, "last", { key: "k" });
    this.tally.handle(
      this.topic,
      async (message, tx) => {
        if (message.payload !== "last") await handle?.(message, tx);
        labels.push(message.payload);
      },
      options,
    );
    await waitFor("the last message", () => labels.includes("last"));
    return labels.slice(0, -1);
  }
}

/** Returns a promise and the function that resolves it. */
export function latch(): [Promise<void>, () => void] {
  const { promise, resolve } = Promise.withResolvers<void>();
  return [promise, resolve];
}

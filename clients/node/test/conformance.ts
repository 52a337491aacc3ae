// Lets the conformance suite drive the package: see docs/conformance.md. The argument names one of the stacks.
import { createInterface } from "node:readline";
import { addAbortSignal, PassThrough } from "node:stream";
import { Reject, Tally, type Topic } from "tallymq";
import { open, run, type Stack } from "./stacks.js";

interface Start {
  command: "start";
  node: string;
  database: { kind: string; host: string; port: number; user: string; name: string };
  service: string;
  topic: string;
  workers: number;
  pool_size: number;
  lease_ms: number;
  check_after_ms: number;
}
type Step =
  | { command: "sql" | "pool_sql"; id: string; sql: string }
  | { command: "publish"; id: string; topic: string; key: string; label: string }
  | { command: "return" | "throw" | "fatal" | "reject"; id: string };
type Command = Start | Step | { command: "begin" | "cancel"; id: string } | { command: "stop" };

interface Service {
  stack: Stack;
  tally: Tally;
}

const transactions = new Map<string, PassThrough>();
const cancellers = new Map<string, AbortController>();
let handlerCount = 0;

const emit = (event: string, fields?: object) => console.log(JSON.stringify({ event, ...fields }));

async function runSteps({ stack, tally }: Service, id: string, tx: unknown, signal: AbortSignal): Promise<void> {
  const steps = addAbortSignal(signal, new PassThrough({ objectMode: true }));
  transactions.set(id, steps);
  steps.on("close", () => transactions.delete(id));
  let lastError: unknown = new Error("thrown on request");
  for await (const step of steps as AsyncIterable<Step>) {
    if (step.command === "return") return;
    if (step.command === "throw") throw lastError;
    if (step.command === "fatal") throw null;
    if (step.command === "reject") throw new Reject("rejected on request");
    try {
      if (step.command === "sql") await run(stack, tx, step.sql);
      if (step.command === "pool_sql") await run(stack, stack.pool, step.sql);
      if (step.command === "publish")
        await tally.publish(tx, step.topic, { label: step.label }, { key: step.key, signal });
      emit("ready", { id });
    } catch (error) {
      lastError = error;
      emit("ready", { id, error: String(error) });
    }
  }
}

async function start(settings: Start): Promise<Service> {
  const { kind, host, port, user, name } = settings.database;
  const stack = await open(process.argv[2] ?? "", `${kind}://${user}@${host}:${port}/${name}`, settings.pool_size);
  const tally = new Tally({
    service: settings.service,
    nodes: [settings.node],
    database: stack.adapter,
    checkAfterMs: settings.check_after_ms,
    poolSize: stack.adapter.poolSize ?? settings.pool_size,
  });
  const service = { stack, tally };
  const topic: Topic<{ label: string }> = { name: settings.topic };
  if (topic.name) {
    tally.handle(
      topic,
      ({ payload, attempt, signal }, tx) => {
        const id = `h${++handlerCount}`;
        emit("handling", { id, attempt, label: payload.label });
        return runSteps(service, id, tx, signal);
      },
      { concurrency: settings.workers, leaseMs: settings.lease_ms },
    );
  }
  await tally.start();
  emit("started");
  return service;
}

/** The application owns the transaction, and cannot tell from an error whether it has committed. */
async function send(service: Service, id: string): Promise<void> {
  const canceller = new AbortController();
  cancellers.set(id, canceller);
  try {
    await service.stack.adapter.transaction((tx) => {
      emit("ready", { id });
      return runSteps(service, id, tx, canceller.signal);
    });
    emit("ended", { id, outcome: "committed" });
  } catch (error) {
    emit("ended", { id, outcome: "unknown", error: String(error) });
  }
  cancellers.delete(id);
}

async function stop({ stack, tally }: Service): Promise<void> {
  await tally.close();
  await stack.close();
  emit("stopped");
}

async function main(): Promise<void> {
  emit("hello", { lacks: [] });
  let service: Service | undefined;
  for await (const line of createInterface({ input: process.stdin })) {
    const command: Command = JSON.parse(line);
    if (command.command === "start") service = await start(command);
    else if (!service) throw new Error("No service has been started.");
    else if (command.command === "stop") void stop(service);
    else if (command.command === "begin") void send(service, command.id);
    else if (command.command === "cancel") cancellers.get(command.id)?.abort();
    else transactions.get(command.id)?.write(command);
  }
  process.exit();
}

void main();

// Lets the conformance suite drive the package: see clients/conformance.md. The argument names one of the stacks.
import { createInterface } from "node:readline";
import { addAbortSignal, PassThrough } from "node:stream";
import { context, propagation, ROOT_CONTEXT } from "@opentelemetry/api";
import { Decline, Postpone, Reject } from "tallymq";
import {
  type Content,
  createService,
  currentTraceId,
  emit,
  type Service,
  type Start,
  toContent,
  toPayload,
} from "./conformance-service.js";
import { run } from "./stacks.js";

type Fields = {
  tag: string;
  headers: Record<string, string>;
  search_keys: string[];
  priority: number;
  deliver_at_ms: number;
};
type Step =
  | { command: "sql" | "pool_sql"; id: string; sql: string }
  | { command: "publish"; id: string; topic: string; key: string; label: string; fields?: Fields }
  | { command: "plain_publish"; id: string; topic: string; key: string; label: string; immediate: boolean }
  | { command: "return"; id: string; result?: unknown }
  | { command: "postpone"; id: string; delay_ms: number }
  | { command: "decline"; id: string; reason: string }
  | { command: "throw" | "fatal" | "reject" | "return_reject"; id: string };
type Request = { id: string; traceparent?: string } & (
  | { command: "begin" | "read" }
  | ({ command: "send"; topic: string; key: string } & Content)
);
type Flush = { command: "flush"; id: string; timeout_ms: number };
type Command =
  Start | Step | Request | Flush | { command: "cancel"; id: string } | { command: "stop" } | { command: "health" };

const transactions = new Map<string, PassThrough>();
const cancellers = new Map<string, AbortController>();
let handlerCount = 0;

function optionsOf(fields: Fields | undefined) {
  if (!fields) return {};
  const { tag, headers, search_keys, priority, deliver_at_ms } = fields;
  return { tag, headers, searchKeys: search_keys, priority, deliverAt: new Date(deliver_at_ms) };
}

async function runSteps({ stack, tally }: Service, id: string, tx: unknown, signal: AbortSignal): Promise<unknown> {
  const steps = addAbortSignal(signal, new PassThrough({ objectMode: true }));
  transactions.set(id, steps);
  steps.on("close", () => transactions.delete(id));
  let lastError: unknown = new Error("thrown on request");
  for await (const step of steps as AsyncIterable<Step>) {
    if (step.command === "return") return step.result;
    if (step.command === "return_reject") return new Reject("rejected on request");
    if (step.command === "postpone") throw new Postpone(step.delay_ms);
    if (step.command === "decline") throw new Decline(step.reason);
    if (step.command === "throw") throw lastError;
    if (step.command === "fatal") throw null;
    if (step.command === "reject") throw new Reject("rejected on request");
    try {
      if (step.command === "sql") await run(stack, tx, step.sql);
      if (step.command === "pool_sql") await run(stack, stack.pool, step.sql);
      if (step.command === "publish")
        await tally.publish(
          tx,
          step.topic,
          { label: step.label },
          { key: step.key, signal, ...optionsOf(step.fields) },
        );
      if (step.command === "plain_publish")
        await tally.send(step.topic, { label: step.label }, { key: step.key, immediate: step.immediate });
      emit("ready", { id });
    } catch (error) {
      lastError = error;
      emit("ready", { id, error: String(error) });
    }
  }
  return undefined;
}

async function start(settings: Start): Promise<Service | undefined> {
  const service: Service = await createService(settings, async (message, tx) => {
    const id = `h${++handlerCount}`;
    emit("handling", {
      id,
      attempt: message.attempt,
      last_attempt: message.lastAttempt,
      saga: message.saga && { id: message.saga.id, phase: message.saga.phase, results: message.saga.results },
      trace_id: currentTraceId(),
      ...toContent(message, settings.payload),
    });
    // With a time limit, the handler stands for a hung call, which ignores its signal.
    const signal = settings.handler_timeout_ms ? new AbortController().signal : message.signal;
    const result = await runSteps(service, id, tx, signal);
    if (result instanceof Reject) return result;
    return message.saga?.setResult(result);
  });
  try {
    await service.start();
  } catch (error) {
    await service.tally.close();
    await service.stack.close();
    emit("start_failed", { error: String(error) });
    return undefined;
  }
  emit("started");
  return service;
}

/** The transaction has failed before its COMMIT, so nothing has committed. */
class Uncommitted extends Error {}

async function transact(service: Service, id: string): Promise<void> {
  const canceller = new AbortController();
  cancellers.set(id, canceller);
  let isCommitting = false;
  try {
    await service.stack.adapter.transaction(async (tx) => {
      emit("ready", { id });
      await runSteps(service, id, tx, canceller.signal);
      // PostgreSQL answers the COMMIT of an aborted transaction with a rollback, which `pg` reports as a success.
      await run(service.stack, tx, "SELECT 1");
      isCommitting = true;
    });
  } catch (error) {
    throw isCommitting ? error : new Uncommitted(String(error));
  } finally {
    cancellers.delete(id);
  }
}

function perform(service: Service, request: Request): Promise<unknown> {
  if (request.command === "send") {
    const { format, payload } = toPayload(request);
    return service.tally.send({ name: request.topic, format }, payload, { key: request.key });
  }
  if (request.command === "read") return run(service.stack, service.stack.pool, "SELECT 1");
  return transact(service, request.id);
}

/** The application owns the transaction, and cannot tell from an error of its COMMIT whether it has committed. */
async function serve(service: Service, request: Request): Promise<void> {
  const { id, traceparent } = request;
  try {
    await context.with(propagation.extract(ROOT_CONTEXT, { traceparent }), () => perform(service, request));
    emit("ended", { id, outcome: "committed" });
  } catch (error) {
    emit("ended", { id, outcome: error instanceof Uncommitted ? "failed" : "unknown", error: String(error) });
  }
}

function isRequest(command: Command): command is Request {
  return ["begin", "send", "read"].includes(command.command);
}

function reportHealth({ tally }: Service): void {
  const { live, ready, problems, oldestHandler } = tally.health();
  const oldest = oldestHandler ? { topic: oldestHandler.topic, running_ms: oldestHandler.runningMs } : null;
  emit("health", { live, ready, problems, oldest_handler: oldest });
}

async function flush({ tally }: Service, { id, timeout_ms }: Flush): Promise<void> {
  emit("flushed", { id, finished: await tally.flush(timeout_ms) });
}

async function stop({ stack, close, isStopLimited }: Service): Promise<void> {
  await close();
  const closing = stack.close();
  if (isStopLimited) closing.catch(console.error);
  else await closing;
  emit("stopped");
}

async function main(): Promise<void> {
  // On these stacks, the suite's senders begin on a bare connection, where the client sees no transaction.
  const isBare = ["driver", "drizzle"].includes(process.argv[2] ?? "");
  emit("hello", { lacks: ["retry_policy", ...(isBare ? ["own_transactions"] : [])] });
  let service: Service | undefined;
  for await (const line of createInterface({ input: process.stdin })) {
    const command: Command = JSON.parse(line);
    if (command.command === "start") service = await start(command);
    else if (!service) throw new Error("No service has been started.");
    else if (command.command === "stop") void stop(service);
    else if (command.command === "health") reportHealth(service);
    else if (command.command === "flush") void flush(service, command);
    else if (isRequest(command)) void serve(service, command);
    else if (command.command === "cancel") cancellers.get(command.id)?.abort();
    else transactions.get(command.id)?.write(command);
  }
  process.exit();
}

void main();

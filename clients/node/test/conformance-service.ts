// Translates the conformance suite's settings and payloads into the package's own.
import { trace } from "@opentelemetry/api";
import { type Adapter, type Handler, type Message, noDatabase, Tally, type TallyOptions, type Topic } from "tallymq";
import { open, type Stack } from "./stacks.js";

export interface Start {
  command: "start";
  node: string;
  database: { kind: string; host: string; port: number; user: string; name: string } | null;
  service: string;
  topic: string;
  workers: number;
  pool_size: number;
  lease_ms: number;
  check_after_ms: number;
  group?: string;
  other_topic?: string;
  saga_topics?: string[];
  key_runs?: boolean;
  topics?: string[];
  tls?: { ca?: string; certificate?: string; key?: string };
  token_file?: string;
  timeout_ms?: number;
  circuit_breaker?: boolean;
  fail_fast?: boolean;
  mode?: "relay";
  handler_timeout_ms?: number;
  tracing?: boolean;
  payload?: "text" | "values";
  resource_ms?: number;
  database_keepalive?: boolean;
  database_tcp_timeout_ms?: number;
  shutdown_timeout_ms?: number;
}

export interface Content {
  label?: string;
  text?: string;
  values?: Record<"name" | "id" | "amount" | "time", string>;
}

export interface Service {
  stack: Stack;
  tally: Tally;
  start(): Promise<unknown>;
  close(): Promise<unknown>;
  /** Whether a stop has a time limit, and so must not wait for the pool. */
  isStopLimited?: boolean;
}

const FORMATS = { text: "text", values: "exact-json" } as const;
let isTracing = false;

export const emit = (event: string, fields?: object) => console.log(JSON.stringify({ event, ...fields }));
export const currentTraceId = () => trace.getActiveSpan()?.spanContext().traceId ?? "";

export async function createService(settings: Start, handler: Handler<unknown>): Promise<Service> {
  const stack = await openStack(settings);
  if (settings.tracing) stack.adapter = await traced(stack.adapter, settings);
  const { tls } = settings;
  const clientOptions: TallyOptions<unknown> = {
    service: settings.service,
    nodes: settings.node.split(","),
    database: stack.adapter,
    checkAfterMs: settings.check_after_ms,
    poolSize: stack.adapter.poolSize ?? settings.pool_size,
    topics: settings.topics?.map((name) => ({ name, order: "key", queues: 2 })),
    tls: tls && { caFile: tls.ca, certFile: tls.certificate, keyFile: tls.key },
    tokenFile: settings.token_file,
    timeoutMs: settings.timeout_ms,
    circuitBreaker: settings.circuit_breaker,
    failFast: settings.fail_fast,
    mode: settings.mode,
    tracing: settings.tracing,
    databaseKeepalive: settings.database_keepalive,
    databaseTcpTimeoutMs: settings.database_tcp_timeout_ms,
    logger: {
      info: (text) => console.error(text),
      warn: (text) => log("warning", text),
      error: (text) => log("error", text),
    },
  };
  const options = {
    group: settings.group,
    concurrency: settings.workers,
    leaseMs: settings.lease_ms,
    timeoutMs: settings.handler_timeout_ms,
    keyRuns: settings.key_runs || undefined,
  };
  const format = settings.payload && FORMATS[settings.payload];
  const parse = settings.payload === "values" ? parseValues : undefined;
  const register = (tally: Tally) => {
    for (const name of [settings.topic, settings.other_topic])
      if (name) tally.handle({ name, format, parse }, handler, options);
    for (const name of settings.saga_topics ?? []) tally.handle(name, handler, { ...options, sagaParticipant: true });
  };
  if (settings.resource_ms) {
    const { createApplication } = await import("./conformance-nestjs.js");
    return { stack, ...(await createApplication(clientOptions, settings.resource_ms, register)) };
  }
  const tally = new Tally(clientOptions);
  register(tally);
  const limitMs = settings.shutdown_timeout_ms;
  const isStopLimited = limitMs !== undefined;
  return { stack, tally, start: () => tally.start(), close: () => tally.close(limitMs), isStopLimited };
}

/** Quotes the value at fault, as validators do. */
function parseValues(json: unknown): unknown {
  const { id } = json as { id: unknown };
  if (typeof id !== "bigint") throw new TypeError(`The id ${id} is no integer.`);
  return json;
}

export function toPayload({ label, text, values }: Content): { format?: Topic["format"]; payload: unknown } {
  if (text !== undefined) return { format: "text", payload: text };
  if (!values) return { payload: { label } };
  return { format: "exact-json", payload: { ...values, id: BigInt(values.id), time: new Date(values.time) } };
}

export function toContent({ payload, key }: Message, kind: Start["payload"]): Content {
  if (!kind) return { label: (payload as Content).label };
  if (kind === "text") return { label: key, text: payload as string };
  const { name, id, amount, time } = payload as { name: string; id: bigint; amount: bigint | string; time: string };
  return { label: key, values: { name, id: String(id), amount: String(amount), time: new Date(time).toISOString() } };
}

function log(level: string, text: string): void {
  emit("log", { level, text, trace_id: currentTraceId() });
}

async function openStack({ database, pool_size }: Start): Promise<Stack> {
  if (!database) return { adapter: noDatabase, pool: undefined, close: async () => {} };
  const { kind, host, port, user, name } = database;
  return open(process.argv[2] ?? "", `${kind}://${user}@${host}:${port}/${name}`, pool_size);
}

/** Loads the SDK on demand, because most scenarios do without it. */
async function traced(adapter: Adapter<unknown>, { database }: Start): Promise<Adapter<unknown>> {
  const { setUpTracing, withSpans } = await import("./telemetry.js");
  if (!isTracing) setUpTracing((span) => emit("span", { name: span.name, trace_id: span.spanContext().traceId }));
  isTracing = true;
  return database?.kind === "mysql" ? withSpans(adapter) : adapter;
}

import type * as OpenTelemetry from "@opentelemetry/api";
import type { Received } from "../broker/protocol.js";
import { Postpone, RetryLater, TallyError } from "../errors.js";
import type { Outgoing } from "./encoding.js";
import { describe, withoutParameters } from "./problems.js";
import { check } from "./settings.js";

// The broker's limits, less some room for the key, the tag, the relay's header and the encoding.
const HEADERS_MAX = 127;
const HEADER_BYTES_MAX = 31 << 10;
const MESSAGE_BYTES_MAX = 4_120_000;

const OPERATIONS = {
  create: { type: "create", kind: "PRODUCER" },
  send: { type: "send", kind: "PRODUCER" },
  prepare: { type: "send", kind: "CLIENT" },
  process: { type: "process", kind: "CONSUMER" },
} as const;

type Api = typeof OpenTelemetry;
type Span = OpenTelemetry.Span;

const installed = loadApi();
const suppressed = installed && suppress(installed.ROOT_CONTEXT);

/** Runs the client's own work, and all that it starts, outside the caller's trace and without spans. */
export function untraced<T>(work: () => T): T {
  if (!installed || !suppressed) return work();
  return installed.context.with(suppressed, work);
}

/** Makes the spans of messages, and carries their context in headers. While it is off, it only runs the work. */
export class Tracing {
  readonly #api: Api | undefined;

  constructor(isOn: boolean) {
    check(!isOn || installed !== undefined, "`tracing` needs the package @opentelemetry/api. Install it.");
    this.#api = isOn ? installed : undefined;
  }

  /** Returns a transaction's message with the context of a new span. */
  create(message: Outgoing): Outgoing {
    const api = this.#api;
    if (!api || linksOf(api, message).length > 0) return message;
    const span = startSpan(api, "create", message);
    span.end();
    return withContext(api, message, span);
  }

  /** Runs the work that stores a transaction's messages. Their span has the topic of the first, and links to all. */
  prepare(messages: readonly Outgoing[], path: "service" | "outbox", store: () => Promise<void>): Promise<void> {
    const api = this.#api;
    if (!api) return store();
    const links = messages.flatMap((message) => linksOf(api, message));
    const span = startSpan(api, "prepare", messages[0] as Outgoing, { "messaging.tallymq.delivery_path": path }, links);
    if (messages.length > 1) span.setAttribute("messaging.batch.message_count", messages.length);
    return runIn(api, span, store);
  }

  /** Runs the work that sends a message and returns its id. */
  send(message: Outgoing, send: (message: Outgoing) => Promise<string>): Promise<string> {
    const api = this.#api;
    if (!api) return send(message);
    const span = startSpan(api, "send", message);
    return runIn(api, span, async () => {
      const id = await send(linksOf(api, message).length > 0 ? message : withContext(api, message, span));
      span.setAttribute("messaging.message.id", id);
      return id;
    });
  }

  /** Runs an attempt in its message's trace. */
  process<T extends { kind: string; error?: unknown }>(message: Received, group: string, attempt: () => Promise<T>) {
    const api = this.#api;
    // Workers run untraced, but a handler's own spans must not be suppressed.
    if (!api) return installed ? installed.context.with(installed.ROOT_CONTEXT, attempt) : attempt();
    return api.context.with(contextOf(api, message), () => {
      const span = startSpan(api, "process", message, {
        "messaging.consumer.group.name": group,
        "messaging.message.id": message.id,
        "messaging.message.body.size": message.body.length,
        "messaging.destination.partition.id": String(message.queue),
        "messaging.tallymq.attempt": message.attempt,
      });
      return runIn(api, span, async () => {
        const outcome = await attempt();
        if (outcome.kind === "duplicate") span.setAttribute("messaging.tallymq.outcome", "Duplicate");
        else if (outcome.error instanceof RetryLater) span.setAttribute("messaging.tallymq.outcome", "RetryLater");
        else if (outcome.error instanceof Postpone) span.setAttribute("messaging.tallymq.outcome", "Postpone");
        else if ("error" in outcome) recordFailure(api, span, outcome.error);
        return outcome;
      });
    });
  }
}

function loadApi(): Api | undefined {
  try {
    // Bundlers take a `require` inside `try` for an optional dependency.
    return require("@opentelemetry/api");
  } catch {
    return undefined;
  }
}

/** The API has no way to suppress spans. The package that has one comes with OpenTelemetry's SDK. */
function suppress(context: OpenTelemetry.Context): OpenTelemetry.Context {
  try {
    return require("@opentelemetry/core").suppressTracing(context);
  } catch {
    return context;
  }
}

function startSpan(
  api: Api,
  operation: keyof typeof OPERATIONS,
  message: Outgoing | Received,
  attributes?: OpenTelemetry.Attributes,
  links = linksOf(api, message),
): Span {
  const { type, kind } = OPERATIONS[operation];
  return api.trace.getTracer("tallymq").startSpan(`${operation} ${message.topic}`, {
    kind: api.SpanKind[kind],
    links,
    attributes: {
      "messaging.system.name": "tallymq",
      // The earlier name, which many backends still look for.
      "messaging.system": "tallymq",
      "messaging.operation.name": operation,
      "messaging.operation.type": type,
      "messaging.destination.name": message.topic,
      ...attributes,
    },
  });
}

/** Makes the span current for the work, and ends it. */
async function runIn<T>(api: Api, span: Span, work: () => Promise<T>): Promise<T> {
  try {
    return await api.context.with(api.trace.setSpan(api.context.active(), span), work);
  } catch (error) {
    recordFailure(api, span, error);
    throw error;
  } finally {
    span.end();
  }
}

function recordFailure(api: Api, span: Span, error: unknown): void {
  const { name = "_OTHER", stack } = Object(withoutParameters(error)) as Partial<Error>;
  const type = (error instanceof TallyError && error.code) || name;
  span.setAttribute("error.type", type);
  span.setStatus({ code: api.SpanStatusCode.ERROR, message: type });
  span.recordException({ name, message: describe(error), stack });
}

function contextOf(api: Api, { headers }: Outgoing | Received): OpenTelemetry.Context {
  try {
    return api.propagation.extract(api.ROOT_CONTEXT, headers);
  } catch {
    return api.ROOT_CONTEXT; // Some propagators throw for a malformed header.
  }
}

/** Returns a link to the span that the message's headers name, if they name one. */
function linksOf(api: Api, message: Outgoing | Received): OpenTelemetry.Link[] {
  const context = api.trace.getSpanContext(contextOf(api, message));
  return context && api.trace.isSpanContextValid(context) ? [{ context }] : [];
}

/** Adds the span's context to the headers, unless the broker would then refuse the message. */
function withContext(api: Api, message: Outgoing, span: Span): Outgoing {
  const headers = { ...message.headers };
  api.propagation.inject(api.trace.setSpan(api.context.active(), span), headers);
  const entries = Object.entries(headers);
  const bytes = Buffer.byteLength(entries.flat().join(""));
  if (entries.length > HEADERS_MAX || bytes > HEADER_BYTES_MAX) return message;
  return bytes + message.body.length > MESSAGE_BYTES_MAX ? message : { ...message, headers };
}

// Tracing as an application sets it up.
import { trace } from "@opentelemetry/api";
import { PgInstrumentation } from "@opentelemetry/instrumentation-pg";
import { NodeTracerProvider, type ReadableSpan } from "@opentelemetry/sdk-trace-node";
import type { Adapter } from "tallymq";

/** Sets up W3C headers, and a span for each statement of `pg`. A process can do this once. */
export function setUpTracing(onEnd: (span: ReadableSpan) => void): void {
  const ignore = async () => {};
  const processor = { onEnd, onStart: ignore, forceFlush: ignore, shutdown: ignore };
  new NodeTracerProvider({ spanProcessors: [processor] }).register();
  new PgInstrumentation().enable();
  require("pg"); // The instrumentation does not see an `import()`.
}

/** Adds a span for each statement of another driver. */
export function withSpans(adapter: Adapter<unknown>): Adapter<unknown> {
  return {
    ...adapter,
    query(tx, statement) {
      const span = trace.getTracer("driver").startSpan("statement");
      return adapter.query(tx, statement).finally(() => span.end());
    },
  };
}

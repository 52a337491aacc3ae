// Tracing as an application sets it up.
import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { CompositePropagator, W3CBaggagePropagator, W3CTraceContextPropagator } from "@opentelemetry/core";
import { PgInstrumentation } from "@opentelemetry/instrumentation-pg";
import { type ReadableSpan, TracerProvider } from "@opentelemetry/sdk-trace";
import type { Adapter } from "tallymq";

/** Sets up W3C headers, and a span for each statement of `pg`. A process can do this once. */
export function setUpTracing(onEnd: (span: ReadableSpan) => void): void {
  const ignore = async () => {};
  const processor = { onEnd, onStart: ignore, forceFlush: ignore, shutdown: ignore };
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [processor] }));
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  const propagators = [new W3CTraceContextPropagator(), new W3CBaggagePropagator()];
  propagation.setGlobalPropagator(new CompositePropagator({ propagators }));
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

package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"tallymq.example/tallymq"
)

var provider = sdktrace.NewTracerProvider(sdktrace.WithSyncer(spanEmitter{}))

func requestContext(traceparent string) context.Context {
	return propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{"traceparent": traceparent})
}

func traceID(ctx context.Context) string {
	if span := trace.SpanContextFromContext(ctx); span.IsValid() {
		return span.TraceID().String()
	}
	return ""
}

// spanEmitter writes an event for each span that ends.
type spanEmitter struct{}

func (spanEmitter) ExportSpans(_ context.Context, spans []sdktrace.ReadOnlySpan) error {
	for _, span := range spans {
		emit(event{Event: "span", Name: span.Name(), TraceID: span.SpanContext().TraceID().String()})
	}
	return nil
}

func (spanEmitter) Shutdown(context.Context) error { return nil }

// queryTracer makes a span for each statement of pgx, also outside a trace.
type queryTracer struct{}

func (queryTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	ctx, _ = provider.Tracer("pgx").Start(ctx, query.SQL)
	return ctx
}

func (queryTracer) TraceQueryEnd(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryEndData) {
	trace.SpanFromContext(ctx).End()
}

// logEmitter writes an event for each warning or error, and the other lines to stderr.
type logEmitter struct {
	attributes string
}

func (logEmitter) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }
func (l logEmitter) WithGroup(string) slog.Handler                  { return l }

func (l logEmitter) WithAttrs(attributes []slog.Attr) slog.Handler {
	return logEmitter{attributes: fmt.Sprint(l.attributes, " ", attributes)}
}

func (l logEmitter) Handle(ctx context.Context, record slog.Record) error {
	text := record.Message + l.attributes
	for attribute := range record.Attrs {
		text += " " + attribute.String()
	}
	levels := map[slog.Level]string{slog.LevelWarn: "warning", slog.LevelError: "error"}
	if level := levels[record.Level]; level != "" {
		emit(event{Event: "log", Level: level, TraceID: traceID(ctx), Text: &text})
	} else {
		log.Print(text)
	}
	return nil
}

func emitHealth(health tallymq.Health) {
	var oldest map[string]any
	if handler := health.OldestHandler; handler != nil {
		oldest = map[string]any{"topic": handler.Topic, "running_ms": handler.Running.Milliseconds()}
	}
	emit(map[string]any{
		"event": "health", "live": health.Live, "ready": health.Ready,
		"problems": append([]string{}, health.Problems...), "oldest_handler": oldest,
	})
}

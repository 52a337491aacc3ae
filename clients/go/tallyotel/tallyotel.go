// Package tallyotel makes OpenTelemetry spans for a TallyMQ client, so that one trace runs from a request through each
// handler. docs/guides/opentelemetry.md lists the spans.
//
//	client, err := tallymq.NewClient(tallymq.Config{Nodes: nodes, Tracer: tallyotel.New(nil)})
package tallyotel

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/tracing"
)

const linksMax = 128

// conventions has each operation's terms in OpenTelemetry's messaging conventions.
var conventions = map[tracing.Operation]struct {
	name, operationType string
	kind                trace.SpanKind
}{
	tracing.Send:       {"send", "send", trace.SpanKindProducer},
	tracing.Prepare:    {"prepare", "send", trace.SpanKindProducer},
	tracing.Commit:     {"commit", "settle", trace.SpanKindClient},
	tracing.Rollback:   {"rollback", "settle", trace.SpanKindClient},
	tracing.Create:     {"create", "create", trace.SpanKindProducer},
	tracing.PrepareAll: {"prepare", "send", trace.SpanKindClient},
	tracing.Process:    {"process", "process", trace.SpanKindConsumer},
	tracing.Check:      {"check", "process", trace.SpanKindConsumer},
}

// New returns a value for tallymq.Config.Tracer. A nil provider means the global one.
//
// Messages get the W3C headers, and those of the global propagator. The client's own statements run under a parent that
// is not sampled, so they make no spans with a parent-based sampler, which is the default.
func New(provider trace.TracerProvider) tracing.Tracer {
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	return tracer{inner: provider.Tracer("tallymq")}
}

type tracer struct {
	inner trace.Tracer
}

func (t tracer) Start(ctx context.Context, operation tracing.Operation, subject tracing.Subject) (context.Context, tracing.Span) {
	convention := conventions[operation]
	kind := convention.kind
	links := linksTo(subject.Headers)
	keepsOwnContext := kind == trace.SpanKindProducer && len(links) > 0
	switch {
	case keepsOwnContext:
		kind = trace.SpanKindClient
	case kind == trace.SpanKindConsumer:
		ctx = extract(ctx, subject.Headers)
	case operation == tracing.PrepareAll:
		links = linksTo(subject.Batch...)
	}
	ctx, inner := t.inner.Start(ctx, strings.TrimSpace(convention.name+" "+subject.Topic),
		trace.WithSpanKind(kind), trace.WithLinks(links...), trace.WithAttributes(attributesOf(operation, subject)...))
	started := &span{inner: inner, carried: ctx}
	if keepsOwnContext {
		started.carried = extract(context.Background(), subject.Headers)
	}
	return ctx, started
}

// Suppress sets a parent that is not sampled, because OpenTelemetry for Go has no flag that turns instrumentation off.
func (tracer) Suppress(ctx context.Context) context.Context {
	var parent trace.SpanContextConfig
	rand.Read(parent.TraceID[:])
	rand.Read(parent.SpanID[:])
	return trace.ContextWithSpanContext(ctx, trace.NewSpanContext(parent))
}

func attributesOf(operation tracing.Operation, subject tracing.Subject) []attribute.KeyValue {
	convention := conventions[operation]
	attributes := []attribute.KeyValue{
		attribute.String("messaging.system.name", "tallymq"),
		attribute.String("messaging.system", "tallymq"), // Many backends still look for this earlier name.
		attribute.String("messaging.operation.name", convention.name),
		attribute.String("messaging.operation.type", convention.operationType),
	}
	if subject.Topic != "" {
		attributes = append(attributes, attribute.String("messaging.destination.name", subject.Topic))
	}
	if subject.Group != "" {
		attributes = append(attributes, attribute.String("messaging.consumer.group.name", subject.Group))
	}
	switch operation {
	case tracing.Process, tracing.Check:
		attributes = append(attributes,
			attribute.Int("messaging.message.body.size", subject.BodyBytes),
			attribute.Int("messaging.tallymq.attempt", subject.Attempt))
	case tracing.PrepareAll:
		path := "service"
		if subject.IsForOutbox {
			path = "outbox"
		}
		attributes = append(attributes,
			attribute.Int("messaging.batch.message_count", len(subject.Batch)),
			attribute.String("messaging.tallymq.delivery_path", path))
	}
	return attributes
}

// propagator always includes W3C's, because the global one does nothing until a program sets it.
func propagator() propagation.TextMapPropagator {
	return propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, otel.GetTextMapPropagator())
}

// extract replaces the span of ctx by that of a message, if any. The span in which a consumer was started must not
// become the parent of all its messages.
func extract(ctx context.Context, headers map[string]string) context.Context {
	carrier := propagation.MapCarrier{}
	for name, value := range headers {
		carrier[strings.ToLower(name)] = value
	}
	return propagator().Extract(trace.ContextWithSpanContext(ctx, trace.SpanContext{}), carrier)
}

func linksTo(messages ...map[string]string) (links []trace.Link) {
	for _, headers := range messages[:min(len(messages), linksMax)] {
		if link := trace.LinkFromContext(extract(context.Background(), headers)); link.SpanContext.IsValid() {
			links = append(links, link)
		}
	}
	return links
}

type span struct {
	inner trace.Span
	// carried is the context that travels with the message.
	carried    context.Context
	hasOutcome bool
}

func (s *span) Headers() map[string]string {
	headers := propagation.MapCarrier{}
	propagator().Inject(s.carried, headers)
	return headers
}

func (s *span) SetID(id [16]byte) {
	s.inner.SetAttributes(attribute.String("messaging.message.id", tallymq.ID(id).String()))
}

func (s *span) SetQueue(queue int) {
	s.inner.SetAttributes(attribute.String("messaging.destination.partition.id", strconv.Itoa(queue)))
}

func (s *span) SetOutcome(outcome string) {
	s.hasOutcome = true
	s.inner.SetAttributes(attribute.String("messaging.tallymq.outcome", outcome))
}

func (s *span) End(err error) {
	defer s.inner.End()
	if err == nil || s.hasOutcome {
		return
	}
	name := fmt.Sprintf("%T", err)
	if refusal, ok := errors.AsType[*tallymq.Error](err); ok {
		name = refusal.Name
	}
	s.inner.SetAttributes(attribute.String("error.type", name))
	s.inner.SetStatus(codes.Error, name)
	s.inner.RecordError(err)
}

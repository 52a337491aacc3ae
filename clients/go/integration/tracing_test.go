package integration

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"go.opentelemetry.io/otel/attribute"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallyotel"
)

// traces is a tracer for a client, and a request in which to call it.
type traces struct {
	*world
	recorder *tracetest.SpanRecorder
	config   tallymq.Config
	request  context.Context
}

func (w *world) traces() traces {
	recorder := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder))
	request, _ := provider.Tracer("test").Start(w.ctx, "request")
	return traces{world: w, recorder: recorder, config: tallymq.Config{Tracer: tallyotel.New(provider)}, request: request}
}

// ended waits for so many spans of a name.
func (t traces) ended(name string, count int) (spans []sdktrace.ReadOnlySpan) {
	eventually(t.T, name, func() bool {
		spans = slices.DeleteFunc(t.recorder.Ended(), func(span sdktrace.ReadOnlySpan) bool { return span.Name() != name })
		return len(spans) >= count
	})
	return spans
}

func attributeOf(span sdktrace.ReadOnlySpan, key attribute.Key) string {
	attributes := attribute.NewSet(span.Attributes()...)
	if value, isSet := attributes.Value(key); isSet {
		return value.Emit()
	}
	return ""
}

func TestSpansOfTransactionAndItsAttempts(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		traces := d.traces()
		s := d.store(1, traces.config)
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, _ execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			return []error{errExpected, tallymq.RetryAfter(0, errExpected), nil}[m.Attempt-1]
		})
		d.start(s.run)
		must(d.T, s.transact(traces.request, func(_ execer, out *tallymq.Out) error { return out.Publish(d.message("k", "")) }))

		create := traces.ended("create "+d.name, 1)[0]
		equal(d.T, create.Parent(), trace.SpanContextFromContext(traces.request))
		prepare := traces.ended("prepare "+d.name, 1)[0]
		equal(d.T, prepare.Links()[0].SpanContext.SpanID(), create.SpanContext().SpanID())
		attempts := traces.ended("process "+d.name, 3)
		for i, attempt := range attempts {
			equal(d.T, attempt.Parent().SpanID(), create.SpanContext().SpanID())
			equal(d.T, attributeOf(attempt, "messaging.tallymq.attempt"), fmt.Sprint(i+1))
			equal(d.T, attributeOf(attempt, "error.type") != "", i == 0)
		}
		equal(d.T, attributeOf(attempts[1], "messaging.tallymq.outcome"), "RetryLater")
	})
}

func TestSpansOfHalfMessage(t *testing.T) {
	w := newWorld(t)
	traces := w.traces()
	traces.config.Check = func(context.Context, *tallymq.HalfMessage) (tallymq.Decision, error) { return tallymq.Undecided, nil }
	half, err := w.client(traces.config).Prepare(traces.request, w.message("k", ""))
	must(t, err)
	half.Abandon()
	prepare := traces.ended("prepare "+w.name, 1)[0]
	equal(t, traces.ended("check "+w.name, 1)[0].Parent().SpanID(), prepare.SpanContext().SpanID())
	must(t, half.Commit(traces.request))
	equal(t, attributeOf(traces.ended("commit", 1)[0], "messaging.message.id"), half.ID().String())
}

func TestTraceYieldsToHeadersOfTheMessage(t *testing.T) {
	w := newWorld(t)
	traces := w.traces()
	client := w.client(traces.config)
	const ownTrace = "12345678901234567890123456789012"
	own := map[string]string{"traceparent": "00-" + ownTrace + "-1234567890123456-01"}
	full := map[string]string{}
	for name := range 128 {
		full[fmt.Sprint(name)] = ""
	}
	for _, headers := range []map[string]string{own, full} {
		must(t, errorOf(client.Publish(traces.request, tallymq.Message{Topic: w.name, Key: "k", Headers: headers})))
	}
	w.start(func(context.Context) error {
		return client.Consume(traces.request, w.name, tallymq.HandlerOptions{}, ignore)
	})
	processed := traces.ended("process "+w.name, 2)
	equal(t, processed[0].SpanContext().TraceID().String(), ownTrace)
	equal(t, processed[1].Parent().IsValid(), false)
}

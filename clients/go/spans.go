package tallymq

import (
	"context"
	"maps"
	"slices"

	"tallymq.example/tallymq/internal/tracing"
	pb "tallymq.example/tallymq/tallymqv1"
)

// A trace context leaves this much space for the client's own headers, which are added later.
const (
	traceSpareHeaders = 3
	traceSpareBytes   = 256
)

// startProducing begins the span of an operation on a new message.
func (c *Client) startProducing(ctx context.Context, operation tracing.Operation, m *Message) (context.Context, tracing.Span) {
	return c.config.Tracer.Start(ctx, operation, tracing.Subject{Topic: m.Topic, Headers: m.Headers})
}

// createRecord is newRecord for a message of a database transaction. It also returns the message's trace headers.
func (c *Client) createRecord(ctx context.Context, m *Message) (*pb.Record, map[string]string, error) {
	ctx, span := c.startProducing(ctx, tracing.Create, m)
	trace := span.Headers()
	record, err := c.newRecord(ctx, m)
	if err == nil {
		addTrace(record, trace)
	}
	span.End(err)
	return record, trace, err
}

// addTrace adds the trace headers that a record lacks, if it has space for them.
func addTrace(record *pb.Record, trace map[string]string) {
	if len(trace) == 0 {
		return
	}
	before := record.Headers
	for _, name := range slices.Sorted(maps.Keys(trace)) {
		if headerOf(record, name) == "" {
			addHeader(record, name, trace[name])
		}
	}
	if !hasSpace(record, traceSpareHeaders, traceSpareBytes) {
		record.Headers = before
	}
}

// startPreparing begins the span in which a transaction's messages are stored.
func (o *Out) startPreparing(ctx context.Context) tracing.Span {
	subject := tracing.Subject{Topic: o.messages[0].topic, Batch: o.traces, IsForOutbox: o.client.config.Relay}
	if slices.ContainsFunc(o.messages, func(m outgoing) bool { return m.topic != subject.Topic }) {
		subject.Topic = ""
	}
	_, span := o.client.config.Tracer.Start(ctx, tracing.PrepareAll, subject)
	return span
}

// startProcessing begins the span of an attempt.
func (k *consumer) startProcessing(w *work, m *Delivery) {
	w.ctx, w.span = k.client.config.Tracer.Start(k.handling, tracing.Process, tracing.Subject{
		Topic: m.Topic, Headers: m.Headers, Group: m.group, Attempt: m.Attempt, BodyBytes: len(m.Body),
	})
	w.span.SetID(m.ID)
	w.span.SetQueue(m.Queue)
}

// endProcessing ends the span of an attempt, if one has begun.
func (w *work) endProcessing(err error) {
	if w.span == nil {
		return
	}
	if decided := verdictOf(err); decided.keepsAttempt {
		w.span.SetOutcome("Postpone")
	} else if isVerdict(err) && !decided.deadLetter {
		w.span.SetOutcome("RetryLater")
	}
	w.span.End(err)
	w.span = nil
}

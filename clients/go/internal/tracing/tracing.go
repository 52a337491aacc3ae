// Package tracing is the interface between the client and package tallyotel, so that only programs which import that
// package link OpenTelemetry.
package tracing

import "context"

// Operation is what a span stands for.
type Operation int

// The operations. Create adds a message to a database transaction, and PrepareAll stores that transaction's messages.
const (
	Send Operation = iota
	Prepare
	Commit
	Rollback
	Create
	PrepareAll
	Process
	Check
)

// Subject is what an operation works on.
type Subject struct {
	Topic string
	// Headers are those of the message. They may hold a trace context.
	Headers map[string]string
	// Batch has the trace headers of each message, for PrepareAll.
	Batch []map[string]string
	// IsForOutbox says that PrepareAll inserts rows for the relay.
	IsForOutbox bool
	// These are for Process and Check.
	Group              string
	Attempt, BodyBytes int
}

// Tracer makes spans.
type Tracer interface {
	// Start begins a span. The parent of Process and Check is in the headers, and that of the others in ctx.
	Start(ctx context.Context, operation Operation, subject Subject) (context.Context, Span)
	// Suppress returns a context in which instrumented drivers record nothing.
	Suppress(ctx context.Context) context.Context
}

// Span is an operation in progress.
type Span interface {
	// Headers returns the headers that carry the trace on to the consumer.
	Headers() map[string]string
	SetID(id [16]byte)
	SetQueue(queue int)
	// SetOutcome names a result that is no failure. End then ignores its error.
	SetOutcome(outcome string)
	End(err error)
}

// Off is the Tracer of a client without tracing.
var Off Tracer = off{}

type off struct{}

func (off) Start(ctx context.Context, _ Operation, _ Subject) (context.Context, Span) {
	return ctx, off{}
}

func (off) Suppress(ctx context.Context) context.Context { return ctx }
func (off) Headers() map[string]string                   { return nil }
func (off) SetID([16]byte)                               {}
func (off) SetQueue(int)                                 {}
func (off) SetOutcome(string)                            {}
func (off) End(error)                                    {}

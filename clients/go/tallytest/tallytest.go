// Package tallytest runs handlers and the functions of transactions in unit tests, without a broker or its tables.
//
// The test supplies the transaction, and rolls it back afterwards: a pgx.Tx, a *sql.Tx, a fake, or nil if the function
// uses none. Messages are validated as in production, except against their topics.
package tallytest

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"time"

	"tallymq.example/tallymq"
)

// Result is what a store would do after a function has returned.
type Result struct {
	// Err is nil if the transaction would commit. It includes an error of Out.Publish that the function has ignored.
	Err error
	// Published has the messages that would be sent. It is empty after an error.
	Published []tallymq.Message
	// Rejected says that the handler has asked for a dead letter, with tallymq.Reject.
	Rejected bool
	// RetryAfter is the delay that the handler has asked for with tallymq.RetryAfter, or 0.
	RetryAfter time.Duration
	// Postponed is the delay that the handler has asked for with tallymq.Postpone, or 0.
	Postponed time.Duration
	// Declined says that the handler has refused a saga's action, with tallymq.Decline. Err has the reason.
	Declined bool
	// SagaResult is what a saga's action has given to Out.SetSagaResult. It is nil after an error.
	SagaResult json.RawMessage
}

// verdict is an error from tallymq.Reject, RetryAfter, Postpone or Decline.
type verdict interface {
	Verdict() (deadLetter bool, delay time.Duration)
	KeepsAttempt() bool
	IsDecline() bool
}

// NewDelivery returns the first delivery of a message, with a random id. A test may change its fields, such as
// LastAttempt and Saga.
func NewDelivery(message tallymq.Message) *tallymq.Delivery {
	m := &tallymq.Delivery{Message: message, Attempt: 1, VisibleAt: time.Now()}
	m.DeliverAt = time.Time{}
	m.Headers = map[string]string{}
	maps.Copy(m.Headers, message.Headers)
	rand.Read(m.ID[:])
	return m
}

// Handle calls a handler once. For a *sql.Tx, write Handle[tallysql.Tx]. A panic reaches the test.
func Handle[Tx any](ctx context.Context, tx Tx, m *tallymq.Delivery, handler tallymq.Handler[Tx]) Result {
	isAction := m != nil && m.Saga != nil && m.Saga.Phase == tallymq.SagaAction
	var out tallymq.Out
	return resultOf(&out, handler(ctx, tx, m, &out), isAction)
}

// Transact calls a function that the program passes to Store.Transact.
func Transact[Tx any](tx Tx, work func(tx Tx, out *tallymq.Out) error) Result {
	var out tallymq.Out
	const isAction = false
	return resultOf(&out, work(tx, &out), isAction)
}

func resultOf(out *tallymq.Out, err error, isAction bool) Result {
	published, refusal := out.Messages()
	result := Result{Err: cmp.Or(err, refusal)}
	var decided verdict
	switch {
	case result.Err == nil:
		result.Published = published
		if isAction {
			result.SagaResult = out.SagaResult()
		}
	case !errors.As(result.Err, &decided):
	case decided.KeepsAttempt():
		_, result.Postponed = decided.Verdict()
	case decided.IsDecline() && isAction:
		result.Declined = true
	default:
		result.Rejected, result.RetryAfter = decided.Verdict()
	}
	return result
}

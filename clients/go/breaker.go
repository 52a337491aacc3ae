package tallymq

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

// unreachableMin lets a load balancer drop a dead node, when it is the only address.
const unreachableMin = 3 * time.Second

var errCircuitOpen = notSent("The broker is down, and another publish is waiting for it. Try again later.")

// circuitBreaker keeps publishes from waiting for a broker that is known to be down, because each may hold a database
// connection. While the circuit is open, one publish at a time is the probe, and the others fail at once.
//
// The circuit opens when no node has answered for a while, or when a publish has run out of time and no other has
// succeeded meanwhile. An election does neither: the other nodes answer, and it ends before the timeout.
type circuitBreaker struct {
	isEnabled bool
	// openFor is longer than a probe takes, so that the circuit stays open from one probe to the next.
	openFor time.Duration

	mu sync.Mutex
	// waiting has the context.CancelCauseFunc of each publish, oldest first. In an open circuit, that is the probe.
	waiting     list.List
	successes   uint64
	silentSince time.Time // zero while a node answers
	// Either of these opens the circuit.
	isUnreachable bool
	openUntil     time.Time
}

// run calls publish, unless another publish is the probe. If the circuit opens meanwhile, it may cancel the call.
func (b *circuitBreaker) run(ctx context.Context, publish func(context.Context) error) error {
	if !b.isEnabled {
		return publish(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	b.mu.Lock()
	if isOpen := b.isUnreachable || time.Now().Before(b.openUntil); isOpen && b.waiting.Len() > 0 {
		b.mu.Unlock()
		return unavailable(errCircuitOpen)
	}
	place := b.waiting.PushBack(cancel)
	successesBefore := b.successes
	b.mu.Unlock()

	err := publish(ctx)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting.Remove(place)
	wasShed := context.Cause(ctx) == errCircuitOpen
	var problem *Error
	switch {
	case err == nil:
		b.close()
	case wasShed && errors.Is(err, ErrOutcomeUnknown):
		return unknownOutcome(errCircuitOpen)
	case wasShed && errors.Is(err, ErrUnavailable):
		return unavailable(errCircuitOpen)
	case ctx.Err() == nil && errors.As(err, &problem) && problem.suggestsOutage() && b.successes == successesBefore:
		b.openUntil = time.Now().Add(b.openFor)
		b.shed()
	}
	return err
}

// notePoll takes the result of asking all nodes for routes. Polls go on without publishes, so an answer ends what they
// have opened. Otherwise the first requests after an outage would fail.
func (b *circuitBreaker) notePoll(began time.Time, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if hasAnswered := err == nil || statusError(err).Code != "" || isRejection(err); hasAnswered {
		b.silentSince = time.Time{}
		b.isUnreachable = false
		return
	}
	if b.silentSince.IsZero() {
		b.silentSince = began
	}
	if time.Since(b.silentSince) >= unreachableMin {
		b.isUnreachable = true
		b.shed()
	}
}

// noteRefusal takes the broker's refusal of a frame. One such as a quota's shows a working broker.
func (b *circuitBreaker) noteRefusal(refusal *Error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !refusal.suggestsOutage() {
		b.close()
	}
}

// shed cancels all publishes but the oldest. The caller holds b.mu.
func (b *circuitBreaker) shed() {
	for b.waiting.Len() > 1 {
		cancel := b.waiting.Remove(b.waiting.Back()).(context.CancelCauseFunc)
		cancel(errCircuitOpen)
	}
}

// close closes the circuit. The caller holds b.mu.
func (b *circuitBreaker) close() {
	b.successes++
	b.silentSince = time.Time{}
	b.isUnreachable = false
	b.openUntil = time.Time{}
}

// suggestsOutage reports whether an error means that no leader could serve a request.
func (e *Error) suggestsOutage() bool {
	switch e.Name {
	case "UNREACHABLE", "NOT_LEADER", "OUTCOME_UNKNOWN", "TIMED_OUT", "SHARD_STOPPED", "SHUTTING_DOWN", "NODE_UNREACHABLE",
		"NOT_CAUGHT_UP", "REGISTRY_NOT_READY", "METADATA_BEHIND", "OTHER_CLUSTER":
		return true
	}
	return false
}

package tallymq

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

var errNoAnswer = unavailable(notSent("No node answers."))

// waitingPublish waits in a circuit breaker until it gets its answer.
type waitingPublish struct {
	answer, result chan error
}

func startPublish(t *testing.T, b *circuitBreaker) waitingPublish {
	p := waitingPublish{answer: make(chan error), result: make(chan error, 1)}
	go func() {
		p.result <- b.run(t.Context(), func(ctx context.Context) error {
			select {
			case err := <-p.answer:
				return err
			case <-ctx.Done():
				return unavailable(ctx.Err())
			}
		})
	}()
	synctest.Wait()
	return p
}

func (p waitingPublish) isWaiting() bool {
	synctest.Wait()
	return len(p.result) == 0
}

func (p waitingPublish) end(err error) {
	p.answer <- err
	<-p.result
}

func isCircuitOpen(t *testing.T, b *circuitBreaker) bool {
	startPublish(t, b)
	return !startPublish(t, b).isWaiting()
}

func TestSilenceOfAllNodesLeavesOneProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &circuitBreaker{isEnabled: true}
		probe := startPublish(t, b)
		other := startPublish(t, b)
		b.notePoll(time.Now(), errNoAnswer)
		equal(t, other.isWaiting(), true)

		time.Sleep(unreachableMin)
		b.notePoll(time.Now(), errNoAnswer)
		err := <-other.result
		equal(t, isBrokerOutage(err), true)
		equal(t, errors.Is(err, context.Canceled), false)
		equal(t, probe.isWaiting(), true)
		equal(t, isCircuitOpen(t, b), true)

		probe.end(nil)
		equal(t, isCircuitOpen(t, b), false)
	})
}

func TestTimeoutOpensTheCircuitForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &circuitBreaker{isEnabled: true, openFor: time.Minute}
		startPublish(t, b).end(errNoAnswer)
		b.notePoll(time.Now(), nil) // A node without a quorum answers too.
		equal(t, isCircuitOpen(t, b), true)
		time.Sleep(time.Minute)
		equal(t, isCircuitOpen(t, b), false)
	})
}

func TestWorkingBrokerKeepsTheCircuitClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &circuitBreaker{isEnabled: true, openFor: time.Minute}
		stuck := startPublish(t, b)
		startPublish(t, b).end(nil)
		stuck.end(errNoAnswer)
		equal(t, isCircuitOpen(t, b), false)

		startPublish(t, b).end(unavailable(&Error{Name: "QUOTA_EXCEEDED", retryable: true}))
		equal(t, isCircuitOpen(t, b), false)
	})
}

package tallymq

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// returnGrace is how long a handler gets to return after its context has ended.
	returnGrace = 2 * time.Second
	// callsPerWorker limits a handler's calls that have not returned, including those that were abandoned.
	callsPerWorker = 5
)

var (
	errTimeout      = fmt.Errorf("the handler exceeded HandlerOptions.Timeout: %w", context.DeadlineExceeded)
	errAbandoned    = errors.New("the call ignored the end of its context, and was abandoned")
	errTooManyCalls = errors.New("too many calls of the handler have ignored their timeout, and are still running")
	errGoexit       = errors.New("the handler ended its goroutine")
)

// watchdog enforces a handler's timeout, and frees the worker from a call that ignores its context.
type watchdog struct {
	timeout time.Duration
	calls   chan struct{}
	// abandoned counts those of the calls for which no worker waits.
	abandoned atomic.Int64
}

func newWatchdog(options HandlerOptions) *watchdog {
	return &watchdog{timeout: options.Timeout, calls: make(chan struct{}, callsPerWorker*options.Workers)}
}

// call runs a handler, and turns its panic into an error. After errAbandoned, the handler is still running.
func (d *watchdog) call(ctx context.Context, handler func(context.Context) error) error {
	select {
	case d.calls <- struct{}{}:
	default:
		return &outage{cause: errTooManyCalls}
	}
	if d.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, d.timeout, errTimeout)
		defer cancel()
	}
	returned := make(chan struct{})
	err := callOrAbandon(ctx, returnGrace, func() error {
		defer close(returned)
		defer func() { <-d.calls }()
		return recovered(func() error { return handler(ctx) })
	})
	if errors.Is(err, errAbandoned) {
		d.abandoned.Add(1)
		go func() {
			<-returned
			d.abandoned.Add(-1)
		}()
	}
	if context.Cause(ctx) == errTimeout {
		return errors.Join(errTimeout, err)
	}
	return err
}

// isExhausted reports whether abandoned calls keep every worker from calling the handler.
func (d *watchdog) isExhausted() bool { return d.abandoned.Load() >= int64(cap(d.calls)) }

// callOrAbandon returns the result of a call, or errAbandoned if the call outlasts ctx by the grace period.
func callOrAbandon(ctx context.Context, grace time.Duration, call func() error) error {
	done := make(chan error, 1)
	go func() {
		err := errGoexit
		defer func() { done <- err }()
		err = call()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(grace):
		return errAbandoned
	}
}

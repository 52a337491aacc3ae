package tallymq

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

const (
	// loanDelayMin is how long the handlers must make no progress before the spare connection is lent.
	loanDelayMin = 2 * time.Second
	// A loan is recalled after this multiple of the delay.
	loanTermFactor = 3
)

var errPoolExhausted = errors.New("the handlers held every connection of the pool and made no progress; add a connection")

// loanTerm is the key under which a borrower's context has the duration of its loan.
type loanTerm struct{}

// connections keeps the handlers of a store from taking the pool's last connection, which they may need for a read.
//
// Handlers that make no progress may instead be waiting for one that has not started, so that one borrows the spare
// connection. If still none returns, they may be waiting for the pool, and the borrower is cancelled. They may also just
// be slow, and pgx does not tell whether its pool has waiters. So each failed loan doubles the delay and the term, until
// the handlers finish within one of the two.
type connections struct {
	slots     chan struct{} // has an item for each running handler, except the borrower
	spare     chan struct{} // has an item while the spare is on offer; nil if it never is
	stall     *time.Timer
	poolWaits func() int64

	mu     sync.Mutex
	delay  time.Duration
	latest *loan
}

// loan lasts until any handler returns.
type loan struct {
	due         time.Time
	waitsBefore int64
	recall      *time.Timer
	hasEnded    bool
	hasFailed   bool
}

func newConnections(poolSize int, poolWaits func() int64, dialect tables.Dialect) *connections {
	c := &connections{
		slots: make(chan struct{}, max(poolSize-1, 1)), poolWaits: poolWaits, delay: loanDelayMin, latest: &loan{hasEnded: true},
	}
	if poolSize > 1 && dialect != tables.SQLite { // SQLite runs one handler at a time.
		c.spare = make(chan struct{}, 1)
	}
	c.stall = time.AfterFunc(c.delay, func() {
		if len(c.slots) == cap(c.slots) {
			signal(c.spare)
		}
	})
	return c
}

// run calls handle once it may take a connection. It returns an *outage for a failure that a loan may have caused.
func (c *connections) run(stopping, ctx context.Context, handle func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var own *loan
	for hasSlot := false; !hasSlot && own == nil; {
		select {
		case c.slots <- struct{}{}:
			hasSlot = true
		case <-c.spare:
			own = c.lend(cancel)
		case <-stopping.Done():
			return errGiveBack
		}
	}
	c.mu.Lock()
	before := c.latest
	beganInLoan := !before.hasEnded
	if own == nil {
		c.restartDelay()
	} else {
		ctx = context.WithValue(ctx, loanTerm{}, loanTermFactor*c.delay)
	}
	c.mu.Unlock()

	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		hasTimedOut := errors.Is(err, context.DeadlineExceeded) && !isVerdict(err)
		switch {
		case err == nil || errors.Is(err, errPartlyApplied):
		case context.Cause(ctx) == errPoolExhausted, own != nil && tables.IsLockTimeout(err) && time.Now().After(own.due):
			err = &outage{cause: errPoolExhausted}
		case hasTimedOut && (beganInLoan || c.latest != before) && c.poolWaits() > c.latest.waitsBefore:
			c.backOff(c.latest)
			err = &outage{cause: fmt.Errorf("%w: %w", errPoolExhausted, err)}
		}
		c.release(own)
	}()
	return handle(ctx)
}

// lend returns a new loan, or nil if a slot is free or the spare is taken.
func (c *connections) lend(cancel context.CancelCauseFunc) *loan {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.slots) < cap(c.slots) || !c.latest.hasEnded {
		return nil
	}
	l := &loan{due: time.Now().Add(loanTermFactor * c.delay), waitsBefore: c.poolWaits()}
	l.recall = time.AfterFunc(time.Until(l.due), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !l.hasEnded {
			c.backOff(l)
			cancel(errPoolExhausted)
		}
	})
	c.latest = l
	return l
}

// release frees the spare if it is lent, so that a borrower inherits the slot of any other handler that returns. The
// caller holds c.mu.
func (c *connections) release(own *loan) {
	l := c.latest
	if l.hasEnded {
		c.restartDelay()
		<-c.slots
		return
	}
	l.hasEnded = true
	l.recall.Stop()
	if l == own && !l.hasFailed {
		signal(c.spare) // The others have still made no progress.
	} else {
		c.restartDelay()
	}
}

// backOff doubles the delay, once for each loan. The caller holds c.mu.
func (c *connections) backOff(l *loan) {
	if !l.hasFailed {
		l.hasFailed = true
		c.delay *= 2
	}
}

// restartDelay withdraws the offer of the spare until the delay has passed. The caller holds c.mu.
func (c *connections) restartDelay() {
	c.stall.Reset(c.delay)
	select {
	case <-c.spare:
	default:
	}
}

package tallymq

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

const (
	// stallAfter is how long the handlers must hold all connections, with no change, before they are inspected.
	stallAfter = 250 * time.Millisecond
	// inspectionPauseFactor keeps the inspections to about 1% of the time.
	inspectionPauseFactor = 100
	inspectionPauseMax    = 30 * time.Second
	// An inspection pauses the process, so there is none above these numbers of goroutines.
	goroutinesMax          = 1_000
	goroutinesMaxIfOverdue = 10_000

	poolAdvice    = "; read through tx, or give the pool more connections than its workers and other users hold"
	reserveAdvice = "; set Config.ReserveConnection, or give the pool more connections than there are workers"
)

// deadlockDetector frees handlers that hold all connections of a pool and wait for another one. It lets the pool open
// one more connection for the rest of one transaction, and makes the gate reserve a connection.
//
// Handlers that are only slow, or wait for each other, must keep the whole pool and its limit. Neither pgxpool nor
// database/sql says who waits for a connection, so the detector reads the stacks of the goroutines. With
// Config.ReserveConnection it reads none, and only warns of an exhausted pool.
type deadlockDetector struct {
	client *Client
	gate   *gate
	pool   tables.Pool

	mu        sync.Mutex
	holders   map[*holder]struct{}
	changedAt time.Time // when a holder was last added or removed
	inspectAt time.Time // the earliest time of the next inspection
}

// holder is the open transaction of a handler. deadlockDetector.mu guards its fields.
type holder struct {
	tx          tables.SharedTransaction
	goroutine   goroutineID // empty until the handler is called, and with Config.ReserveConnection
	hasReturned bool
	hasWaited   bool
	hasLeftPool bool
}

func (d *deadlockDetector) add(tx tables.SharedTransaction) *holder {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := &holder{tx: tx}
	d.holders[h] = struct{}{}
	d.changedAt = time.Now()
	return h
}

func (d *deadlockDetector) remove(h *holder) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.holders, h)
	d.changedAt = time.Now()
}

// noteCall runs on the handler's goroutine.
func (d *deadlockDetector) noteCall(h *holder) {
	if d.client.config.ReserveConnection {
		return
	}
	id := currentGoroutine()
	d.mu.Lock()
	defer d.mu.Unlock()
	h.goroutine = id
}

// noteReturn ends the detector's use of the transaction, and returns the outcome of the call.
func (d *deadlockDetector) noteReturn(h *holder, failure error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	h.hasReturned = true
	switch {
	case h.hasWaited && tables.IsTooManyConnections(failure):
		return &outage{cause: failure} // LeavePool has caused it.
	case !errors.Is(failure, context.DeadlineExceeded):
	case h.hasWaited:
		d.reserve() // The next attempt would wait again.
	case len(d.holders) > 1 && len(d.holders) == d.pool.PoolSize():
		d.warn("a handler timed out while handlers held all connections, perhaps in a read through the pool" + reserveAdvice)
	}
	return failure
}

func (d *deadlockDetector) run(ctx context.Context) {
	for sleep(ctx, stallAfter/2) {
		d.check(ctx)
	}
}

func (d *deadlockDetector) check(ctx context.Context) {
	d.mu.Lock()
	defer d.mu.Unlock()
	hasQueue := d.gate.admit() // The application may have raised the pool's limit.
	stall := time.Since(d.changedAt)
	if len(d.holders) == 0 || stall < stallAfter {
		return
	}
	// After this time, Transact and the checks fail for want of a connection.
	isOverdue := stall >= d.client.config.Timeout
	size := d.pool.PoolSize()
	if size == 0 || d.pool.InUse() < size {
		if hasQueue && isOverdue && !d.isOverflowing() { // The handlers may wait for one that the reserve keeps out.
			d.gate.isReserving.Store(d.client.config.ReserveConnection)
		}
		return
	}
	if isOverdue {
		d.warn("the pool is exhausted and no handler has finished for Config.Timeout, which may be a deadlock" + poolAdvice)
	}
	// A pool of one must not grow: the program may rely on the state of its session, as with SQLite in memory.
	if size == 1 || len(d.holders) < size || d.isOverflowing() || !d.mayInspect(isOverdue) {
		return
	}
	switch waiters := d.findWaiters(); {
	case len(waiters) == 0:
	case len(waiters) == len(d.holders) || isOverdue:
		d.resolve(ctx, waiters[0])
	default: // The other handlers may be blocked by a waiter's lock, or only slow.
		d.warn("handlers hold all connections of the pool, and one waits for another connection" + reserveAdvice)
	}
}

func (d *deadlockDetector) isOverflowing() bool {
	for h := range d.holders {
		if h.hasLeftPool {
			return true
		}
	}
	return false
}

func (d *deadlockDetector) mayInspect(isOverdue bool) bool {
	if d.client.config.ReserveConnection {
		return false
	}
	count := runtime.NumGoroutine()
	return time.Now().After(d.inspectAt) && (count <= goroutinesMax || isOverdue && count <= goroutinesMaxIfOverdue)
}

// findWaiters returns the handlers that wait for a connection of the pool.
func (d *deadlockDetector) findWaiters() (waiters []*holder) {
	began := time.Now()
	blocked := goroutinesBlockedIn(d.pool.WaitFrame())
	d.inspectAt = time.Now().Add(min(inspectionPauseFactor*time.Since(began), inspectionPauseMax))
	for h := range d.holders {
		if !h.hasReturned && blocked[h.goroutine] {
			h.hasWaited = true
			waiters = append(waiters, h)
		}
	}
	return waiters
}

func (d *deadlockDetector) resolve(ctx context.Context, waiter *holder) {
	d.reserve()
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if err := waiter.tx.LeavePool(ctx); err != nil {
		d.inspectAt = time.Now().Add(d.client.config.Timeout)
		d.client.logRarely(slog.LevelError, "", "tallymq: handlers are stuck, because they hold all connections of the pool "+
			"and the database grants no other"+reserveAdvice, "error", err)
		return
	}
	waiter.hasLeftPool = true
	d.warn("to free the waiting handlers, the pool exceeds its limit by one until one transaction ends")
}

func (d *deadlockDetector) reserve() {
	if !d.gate.isReserving.Swap(true) {
		d.warn("handlers held all connections of the pool and waited for another, so they now leave one free" + reserveAdvice)
	}
}

func (d *deadlockDetector) warn(problem string) {
	d.client.logRarely(slog.LevelWarn, "", "tallymq: "+problem, "handlers", len(d.holders), "connections", d.pool.PoolSize())
}

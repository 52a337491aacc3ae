package tallymq

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

const (
	// stallAfter is how long the handlers must hold all connections, with no change, before they are inspected.
	stallAfter = 250 * time.Millisecond
	// inspectionPauseFactor keeps the inspections below 1% of the time.
	inspectionPauseFactor = 100

	poolAdvice = "; read through tx, set Config.ReserveConnection, or give the pool more connections than there are workers"
)

// deadlockDetector frees handlers that hold all connections of a pool and wait for another one. It lets the pool open
// one more connection for the rest of one transaction, and makes the gate reserve a connection.
//
// Handlers that are only slow, or wait for each other, must keep the whole pool and its limit. Neither pgxpool nor
// database/sql says who waits for a connection, so the detector reads the stacks of the goroutines.
type deadlockDetector struct {
	client    *Client
	gate      *gate
	waitFrame string

	mu        sync.Mutex
	holders   map[*holder]struct{}
	changedAt time.Time // when a holder was last added or removed
	inspectAt time.Time // the earliest time of the next inspection
}

// holder is the open transaction of a handler. deadlockDetector.mu guards its fields.
type holder struct {
	tx          tables.SharedTransaction
	goroutine   goroutineID // empty until the handler is called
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
	id := currentGoroutine()
	d.mu.Lock()
	defer d.mu.Unlock()
	h.goroutine = id
}

// noteReturn ends the detector's use of the transaction.
func (d *deadlockDetector) noteReturn(h *holder, failure error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	h.hasReturned = true
	if h.hasWaited && failure != nil {
		d.gate.isReserving.Store(true) // A timeout may have ended a deadlock, and the next attempt would repeat it.
	}
}

func (d *deadlockDetector) run(ctx context.Context) {
	for sleep(ctx, stallAfter/2) {
		d.check(ctx)
	}
}

func (d *deadlockDetector) check(ctx context.Context) {
	d.mu.Lock()
	defer d.mu.Unlock()
	config := &d.client.config
	stall := time.Since(d.changedAt)
	// By now Transact and the checks fail for want of a connection.
	isOverdue := stall >= config.Timeout
	hasQueue := d.gate.admit() // The application may have raised the pool's limit.
	switch size := d.gate.poolSize(); {
	case size == 0 || stall < stallAfter || d.isOverflowing():
	case len(d.holders) < size:
		if hasQueue && isOverdue { // The running handlers may wait for one that the reserve keeps out.
			d.gate.isReserving.Store(config.ReserveConnection)
		}
	case time.Now().After(d.inspectAt):
		waiter, isCertain := d.inspect()
		// With a pool of one, the program may rely on the state of its session, as with SQLite in memory.
		if waiter != nil && size > 1 && (isCertain || isOverdue) {
			d.resolve(ctx, waiter)
		} else if waiter != nil {
			d.client.logRarely(slog.LevelWarn, "", "tallymq: handlers hold all connections of the pool, and one waits for "+
				"another connection"+poolAdvice, "connections", size)
		}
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

// inspect returns a handler that waits for the pool, or nil. A deadlock is certain if all handlers wait. Otherwise the
// others may be slow, or blocked by a lock of the waiter. Nor need a handler wait for a goroutine that it has started.
func (d *deadlockDetector) inspect() (waiter *holder, isCertain bool) {
	began := time.Now()
	waiting, ancestors := goroutinesIn(d.waitFrame)
	d.inspectAt = time.Now().Add(inspectionPauseFactor * time.Since(began))
	isCertain = true
	for h := range d.holders {
		isCertain = isCertain && waiting[h.goroutine]
		if !h.hasReturned && (waiting[h.goroutine] || ancestors[h.goroutine]) {
			h.hasWaited = true
			waiter = h
		}
	}
	return waiter, isCertain
}

func (d *deadlockDetector) resolve(ctx context.Context, waiter *holder) {
	d.gate.isReserving.Store(true)
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if err := waiter.tx.LeavePool(ctx); err != nil {
		d.inspectAt = time.Now().Add(outagePauseMax)
		d.client.logRarely(slog.LevelError, "", "tallymq: handlers are stuck, because they hold all connections of the pool "+
			"and the database grants no other"+poolAdvice, "error", err)
		return
	}
	waiter.hasLeftPool = true
	d.client.logRarely(slog.LevelWarn, "", "tallymq: handlers held all connections of the pool and waited for another, so "+
		"the pool exceeds its limit by one for one transaction, and handlers now leave a connection free"+poolAdvice)
}

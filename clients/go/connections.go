package tallymq

import (
	"context"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

// stallAfter is how long the handlers must make no progress before another runs on an overflow connection.
const stallAfter = 2 * time.Second

// onOverflow is the context key of a handler whose connection must not count against the pool's limit.
type onOverflow struct{}

// connections keeps the handlers of a store from taking the pool's last connection, which they may need for a read.
//
// Handlers that make no progress may be waiting for one that has not started. So one more then runs on an overflow
// connection, which still leaves one free.
type connections struct {
	slots chan struct{} // has an item for each handler that runs within the pool's limit
	offer chan struct{} // has an item while a handler may take the overflow connection; nil if none ever may
	stall *time.Timer

	mu            sync.Mutex
	progressAt    time.Time
	isOverflowing bool
}

func newConnections(poolSize int, dialect tables.Dialect) *connections {
	c := &connections{slots: make(chan struct{}, max(poolSize-1, 1))}
	if poolSize > 1 && dialect != tables.SQLite { // SQLite runs one handler at a time.
		c.offer = make(chan struct{}, 1)
	}
	c.stall = time.AfterFunc(stallAfter, func() { signal(c.offer) })
	return c
}

// run calls handle once it may take a connection.
func (c *connections) run(stopping, ctx context.Context, handle func(context.Context) error) error {
	for {
		select {
		case c.slots <- struct{}{}:
			c.noteProgress()
			defer c.releaseSlot()
			return handle(ctx)
		case <-c.offer:
			if c.takeOverflow() {
				defer c.releaseOverflow()
				return handle(context.WithValue(ctx, onOverflow{}, true))
			}
		case <-stopping.Done():
			return errGiveBack
		}
	}
}

func (c *connections) noteProgress() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.progressAt = time.Now()
	c.stall.Reset(stallAfter)
}

func (c *connections) releaseSlot() {
	c.noteProgress()
	<-c.slots
}

// takeOverflow reports false if the offer is out of date.
func (c *connections) takeOverflow() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isOverflowing || len(c.slots) < cap(c.slots) || time.Since(c.progressAt) < stallAfter {
		return false
	}
	c.isOverflowing = true
	return true
}

func (c *connections) releaseOverflow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isOverflowing = false
	signal(c.offer)
}

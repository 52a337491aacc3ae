package integration

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"tallymq.example/tallymq"
)

// barrier returns a function that blocks until it has been called so many times.
func (d *database) barrier(count int32) func() {
	var calls atomic.Int32
	ctx, open := context.WithCancel(d.ctx)
	d.Cleanup(open)
	return func() {
		if calls.Add(1) == count {
			open()
		}
		<-ctx.Done()
	}
}

// handleKeys lets eight workers handle a message for each letter, and checks that each has its row.
func (d *database) handleKeys(s *store, letters string, work func() error) {
	d.Helper()
	options := tallymq.HandlerOptions{Workers: 8, Retry: tallymq.RetryPolicy{Attempts: 1}}
	s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
		return errors.Join(exec(insert(m.Key)), work())
	})
	keys := strings.Split(letters, "")
	for _, key := range keys {
		d.publish(s.client, key, "")
	}
	d.start(s.run)
	d.waitUntilDrained()
	equal(d.T, d.effects(), keys)
}

func TestHandlersThatFillTheirShareOfPoolCanReadThroughIt(t *testing.T) {
	forDrivers(t, servers, func(d *database) {
		s := d.store(3, tallymq.Config{Timeout: patience})
		meet := d.barrier(2)
		d.handleKeys(s, "abcdef", func() error {
			meet()
			return s.ping(d.ctx)
		})
		equal(d.T, d.countLogs("the pool is too small"), 1)
	})
}

func TestPoolNeedsOneConnectionMoreThanWorkers(t *testing.T) {
	for size, warnings := range map[int]int{8: 1, 9: 0} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			forDrivers(t, servers[:1], func(d *database) {
				s := d.store(size, tallymq.Config{Timeout: patience})
				d.handleKeys(s, "a", func() error { return nil })
				equal(d.T, d.countLogs("the pool is too small"), warnings)
				equal(d.T, d.countLogs("workers=8 connections=8 connections_needed=9"), warnings)
			})
		})
	}
}

package integration

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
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

// handleKeys sends a message for each key, and checks that each leaves its row with one attempt.
func (d *database) handleKeys(s *store, workers int, keys []string, work func(context.Context, execer) error) {
	options := tallymq.HandlerOptions{Workers: workers, Retry: tallymq.RetryPolicy{Attempts: 1}}
	s.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
		return errors.Join(exec(insert(m.Key)), work(ctx, exec))
	})
	for _, key := range keys {
		d.publish(s.client, key, "")
	}
	d.start(s.run)
	d.waitUntilDrained()
	equal(d.T, d.effects(), keys)
}

func TestLoanLetsHandlersWaitForEachOther(t *testing.T) {
	forDrivers(t, append([]string{"pq", "pgdriver"}, servers...), func(d *database) {
		meet := d.barrier(3)
		d.handleKeys(d.store(3, tallymq.Config{}), 3, []string{"a", "b", "c"}, func(context.Context, execer) error {
			meet()
			return nil
		})
	})
}

func TestLoanLetsHandlersPassSlowOne(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		meet := d.barrier(2)
		var calls atomic.Int32
		d.handleKeys(d.store(2, tallymq.Config{}), 2, []string{"a", "b", "c", "d", "e"}, func(context.Context, execer) error {
			if call := calls.Add(1); call == 1 || call == 5 {
				meet()
			}
			return nil
		})
	})
}

func TestLoanDoesNotExcuseOtherTimeouts(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(2, tallymq.Config{})
		var calls atomic.Int32
		s.handle(tallymq.HandlerOptions{Workers: 2}, func(context.Context, execer, *tallymq.Delivery, *tallymq.Out) error {
			if calls.Add(1) == 1 {
				<-d.ctx.Done()
			}
			return context.DeadlineExceeded
		})
		d.start(s.run)
		d.publish(s.client, "a", "")
		d.publish(s.client, "b", "")
		d.deadLetters(1)
		equal(d.T, calls.Load(), 4)
	})
}

// storeAndPing returns a store on a pool of two connections, and a call that needs one of them.
func (d *database) storeAndPing() (*store, func(context.Context) error) {
	if d.driver == "pgx" {
		pool := d.pool(2)
		client, s := d.pgxStore(pool, tallymq.Config{})
		return adapt(d.world, client, s, func(tx pgx.Tx, text string) error { return errorOf(tx.Exec(d.ctx, text)) }), pool.Ping
	}
	db := d.open(d.driver, d.source)
	db.SetMaxOpenConns(2)
	client, s := d.sqlStore(db, tallymq.Config{})
	return adapt(d.world, client, s, func(tx tallysql.Tx, text string) error { return errorOf(tx.ExecContext(d.ctx, text)) }), db.PingContext
}

func TestLoanEndsWhenHandlersNeedThePool(t *testing.T) {
	t.Parallel()
	for _, timeout := range []time.Duration{3 * time.Second, time.Hour} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			forDrivers(t, servers, func(d *database) {
				s, ping := d.storeAndPing()
				meet := d.barrier(2)
				d.handleKeys(s, 2, []string{"a", "b", "c"}, func(ctx context.Context, _ execer) error {
					meet()
					ctx, cancel := context.WithTimeout(ctx, timeout)
					defer cancel()
					return ping(ctx)
				})
				d.waitForLog("add a connection")
			})
		})
	}
}

func TestLoanEndsWhenBorrowerIgnoresItsContextAndWaitsForLock(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		s, ping := d.storeAndPing()
		d.exec("CREATE TABLE gate ()")
		meet := d.barrier(2)
		var calls atomic.Int32
		d.handleKeys(s, 2, []string{"a", "b"}, func(_ context.Context, exec execer) error {
			if calls.Add(1) == 1 {
				exec("LOCK gate")
			}
			meet()
			return errors.Join(exec("LOCK gate"), ping(d.ctx))
		})
	})
}

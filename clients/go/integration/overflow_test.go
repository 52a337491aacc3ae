package integration

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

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
func (d *database) handleKeys(s *store, workers int, keys []string, work func() error) {
	options := tallymq.HandlerOptions{Workers: workers, Retry: tallymq.RetryPolicy{Attempts: 1}}
	s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
		return errors.Join(exec(insert(m.Key)), work())
	})
	for _, key := range keys {
		d.publish(s.client, key, "")
	}
	d.start(s.run)
	d.waitUntilDrained()
	equal(d.T, d.effects(), keys)
}

// meetInHandlers handles a message for each key, with handlers that wait until all are running.
func (d *database) meetInHandlers(s *store, keys ...string) {
	meet := d.barrier(int32(len(keys)))
	d.handleKeys(s, len(keys), keys, func() error {
		meet()
		return nil
	})
}

func TestOverflowLetsHandlersWaitForEachOther(t *testing.T) {
	forDrivers(t, append([]string{"pq", "pgdriver"}, servers...), func(d *database) {
		d.meetInHandlers(d.store(3, tallymq.Config{}), "a", "b", "c")
	})
}

func TestOverflowLetsHandlersPassSlowOne(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		meet := d.barrier(2)
		var calls atomic.Int32
		d.handleKeys(d.store(2, tallymq.Config{}), 2, []string{"a", "b", "c", "d", "e"}, func() error {
			if call := calls.Add(1); call == 1 || call == 5 {
				meet()
			}
			return nil
		})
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

func TestOverflowLeavesConnectionForReads(t *testing.T) {
	forDrivers(t, servers, func(d *database) {
		s, ping := d.storeAndPing()
		meet := d.barrier(2)
		var calls atomic.Int32
		d.handleKeys(s, 2, []string{"a", "b", "c"}, func() error {
			calls.Add(1)
			meet()
			return ping(d.ctx)
		})
		equal(d.T, calls.Load(), 3)
		d.waitForLog("may exceed its limit")
	})
}

func TestOverflowRestoresLimitOfPool(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(2)
		client, s := d.sqlStore(db, tallymq.Config{})
		exec := func(tx tallysql.Tx, text string) error { return errorOf(tx.ExecContext(d.ctx, text)) }
		d.meetInHandlers(adapt(d.world, client, s, exec), "a", "b")
		equal(d.T, db.Stats().MaxOpenConnections, 2)
	})
}

func TestOverflowClosesItsConnection(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(2), tallymq.Config{})
		closed := make(chan (<-chan struct{}), 2)
		d.meetInHandlers(adapt(d.world, client, s, func(tx pgx.Tx, text string) error {
			closed <- tx.Conn().PgConn().CleanupDone()
			return errorOf(tx.Exec(d.ctx, text))
		}), "a", "b")
		select {
		case <-<-closed:
		case <-<-closed:
		default:
			d.Error("both connections are still open")
		}
	})
}

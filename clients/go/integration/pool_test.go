package integration

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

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

// handleKeys sends a message for each letter. The returned function checks that each has left its row.
func (d *database) handleKeys(s *store, attempts int, letters string, work func(exec execer, call int32) error) (verify func()) {
	var calls atomic.Int32
	options := tallymq.HandlerOptions{Workers: 8, Retry: tallymq.RetryPolicy{Attempts: attempts}}
	s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
		return errors.Join(exec(insert(m.Key)), work(exec, calls.Add(1)))
	})
	keys := strings.Split(letters, "")
	for _, key := range keys {
		d.publish(s.client, key, "")
	}
	d.start(s.run)
	return func() {
		d.Helper()
		d.waitUntilDrained()
		equal(d.T, d.effects(), keys)
		equal(d.T, int(calls.Load()) <= attempts*len(keys), true)
	}
}

const (
	waitWarning     = "one waits for another connection"
	overflowWarning = "exceeds its limit"
)

func TestPoolIsUsedWholeAndKeepsItsLimit(t *testing.T) {
	forDrivers(t, servers, func(d *database) {
		s := d.store(3, tallymq.Config{Timeout: patience})
		meet := d.barrier(3)
		finish := d.barrier(3)
		verify := d.handleKeys(s, 1, "abc", func(_ execer, call int32) error {
			meet()
			if call == 1 {
				return s.ping(d.ctx) // It is no deadlock, since the other handlers will finish.
			}
			finish()
			return nil
		})
		d.waitForLog(waitWarning)
		finish()
		verify()
		equal(d.T, len(d.proxy.conns.all()), 3)
		equal(d.T, d.countLogs("can take all connections"), 1)
	})
}

func TestPoolTellsItsWaitersFromThoseOfAnotherPool(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		pools := []*store{d.store(2, tallymq.Config{Timeout: patience}), d.store(1, tallymq.Config{})}
		meet := d.barrier(2)
		var verify func()
		must(d.T, pools[1].transact(d.ctx, func(execer, *tallymq.Out) error {
			verify = d.handleKeys(pools[0], 1, "ab", func(_ execer, call int32) error {
				meet()
				return pools[call-1].ping(d.ctx)
			})
			d.waitForLog(waitWarning)
			return nil
		}))
		verify()
		equal(d.T, d.countLogs(overflowWarning), 0)
	})
}

// deadlock makes the first two handlers wait for a connection of their pool at the same time.
func (d *database) deadlock(s *store) (verify func()) {
	meet := d.barrier(2)
	return d.handleKeys(s, 1, "abcdefgh", func(execer, int32) error {
		meet()
		return s.ping(d.ctx)
	})
}

func TestPoolDeadlockEndsWithoutRepeatingHandler(t *testing.T) {
	forDrivers(t, []string{"postgresql", "pq", "pgdriver", "mysql"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(2)
		d.deadlock(d.storeOn(db, tallymq.Config{Timeout: 2 * patience}))()
		equal(d.T, d.countLogs(overflowWarning), 1)
		equal(d.T, db.Stats().MaxOpenConnections, 2)
		equal(d.T, len(d.proxy.conns.all()), 3)
	})
}

func TestPoolDeadlockClosesOneConnectionOfPgx(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		pool := d.pool(2)
		client, s := d.pgxStore(pool, tallymq.Config{Timeout: 2 * patience})
		var ends list[chan struct{}]
		d.deadlock(adapt(d.world, client, s, pool.Ping, func(tx pgx.Tx, text string) error {
			ends.add(tx.Conn().PgConn().CleanupDone())
			return errorOf(tx.Exec(d.ctx, text))
		}))()
		closed := 0
		for _, end := range ends.all() {
			select {
			case <-end:
				closed++
			default:
			}
		}
		equal(d.T, closed, 1)
	})
}

func TestPoolDeadlockWaitsForDatabaseToGrantConnection(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		d.exec("CREATE ROLE %s LOGIN CONNECTION LIMIT 2 IN ROLE bank", d.name)
		d.source = strings.Replace(d.source, "bank@", d.name+"@", 1)
		verify := d.deadlock(d.store(2, tallymq.Config{}))
		d.waitForLog("too many connections")
		d.exec("ALTER ROLE %s CONNECTION LIMIT -1", d.name)
		verify()
	})
}

func TestPoolDeadlockThroughRowLockAndGoroutine(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		d.exec("CREATE TABLE total AS SELECT 0 AS n")
		s := d.store(2, tallymq.Config{Timeout: 5 * time.Second})
		meet := d.barrier(2)
		meetAgain := d.barrier(2)
		d.handleKeys(s, 1, "abcd", func(exec execer, call int32) error {
			if call > 2 {
				meetAgain() // These need the reserved connection.
				return nil
			}
			meet()
			err := exec("UPDATE total SET n = n + 1")
			var group errgroup.Group
			group.Go(func() error { return s.ping(d.ctx) })
			return errors.Join(err, group.Wait())
		})()
		equal(d.T, d.column("SELECT n FROM total"), []string{"2"})
	})
}

func TestPoolKeepsConnectionFreeAfterReadHasGivenUp(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(2, tallymq.Config{Timeout: 2 * patience})
		meet := d.barrier(2)
		reading, giveUp := context.WithCancel(d.ctx)
		defer giveUp()
		verify := d.handleKeys(s, 2, "abc", func(_ execer, call int32) error {
			meet()
			if call == 1 {
				return s.ping(reading)
			}
			<-reading.Done()
			var group errgroup.Group
			group.Go(func() error { return s.ping(d.ctx) })
			return group.Wait()
		})
		d.waitForLog(waitWarning)
		giveUp()
		verify()
	})
}

func TestPoolOfOneNeverGrowsUnlessProgramRaisesItsLimit(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(1)
		verify := d.handleKeys(d.storeOn(db, tallymq.Config{}), 1, "ab", func(execer, int32) error { return db.PingContext(d.ctx) })
		d.waitForLog(waitWarning)
		db.SetMaxOpenConns(0)
		verify()
		equal(d.T, d.countLogs(overflowWarning), 0)
	})
}

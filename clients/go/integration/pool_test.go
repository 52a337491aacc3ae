package integration

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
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

// handleKeys sends a message for each letter. The returned function checks the rows, and counts the calls.
func (d *database) handleKeys(s *store, attempts int, letters string, work func(exec execer, call int32) error) (verify func() int32) {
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
	return func() int32 {
		d.Helper()
		d.waitUntilDrained()
		equal(d.T, d.effects(), keys)
		return calls.Load()
	}
}

const (
	waitWarning     = "one waits for another connection"
	reserveWarning  = "now leave one free"
	stallWarning    = "the pool is exhausted"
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
		var verify func() int32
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
func (d *database) deadlock(s *store) (verify func() int32) {
	meet := d.barrier(2)
	return d.handleKeys(s, 1, "abcdefgh", func(_ execer, call int32) error {
		meet()
		var group errgroup.Group
		group.SetLimit(1)
		for range call { // The first handler blocks in Wait, and the second in Go.
			group.Go(func() error { return s.ping(d.ctx) })
		}
		return group.Wait()
	})
}

func TestPoolDeadlockEndsWithoutRepeatingHandler(t *testing.T) {
	forDrivers(t, []string{"postgresql", "pq", "pgdriver", "mysql"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(2)
		equal(d.T, d.deadlock(d.storeOn(db, tallymq.Config{Timeout: 2 * patience}))(), 8)
		equal(d.T, d.countLogs(overflowWarning), 1)
		equal(d.T, db.Stats().MaxOpenConnections, 2)
	})
}

func TestPoolDeadlockClosesOneConnectionOfPgx(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		var hooked list[chan struct{}]
		config := d.pool(2).Config()
		config.BeforeClose = func(conn *pgx.Conn) { hooked.add(conn.PgConn().CleanupDone()) }
		pool, err := pgxpool.NewWithConfig(d.ctx, config)
		must(d.T, err)
		d.Cleanup(pool.Close)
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
				equal(d.T, slices.Contains(hooked.all(), end), true)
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
		verify := d.deadlock(d.store(2, tallymq.Config{Timeout: 5 * time.Second}))
		d.waitForLog("too many connections")
		if d.driver == "pq" {
			d.waitForLog("without using attempts")
		}
		d.exec("ALTER ROLE %s CONNECTION LIMIT -1", d.name)
		verify()
	})
}

func TestPoolRefusalDoesNotHideEarlyCommit(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		d.exec("CREATE PROCEDURE finish() COMMIT")
		d.exec("CREATE USER %s@'127.0.0.1' WITH MAX_USER_CONNECTIONS 2", d.name)
		d.exec("GRANT ALL ON %s.* TO %s@'127.0.0.1'", d.column("SELECT DATABASE()")[0], d.name)
		d.source = strings.Replace(d.source, "root@", d.name+"@", 1)
		s := d.store(2, tallymq.Config{Timeout: 5 * time.Second})
		meet := d.barrier(2)
		d.handleKeys(s, 1, "ab", func(exec execer, _ int32) error {
			meet()
			return errors.Join(exec("CALL finish()"), s.ping(d.ctx))
		})()
		equal(d.T, len(d.deadLetters(1)), 2)
	})
}

func TestPoolDeadlockThroughRowLock(t *testing.T) {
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
			return errors.Join(exec("UPDATE total SET n = n + 1"), s.ping(d.ctx))
		})()
		equal(d.T, d.column("SELECT n FROM total"), []string{"2"})
	})
}

func TestPoolIsReservedOnlyIfWaiterTimesOut(t *testing.T) {
	for failure, reserves := range map[error]int{errExpected: 0, context.DeadlineExceeded: 1} {
		t.Run(failure.Error(), func(t *testing.T) {
			d := newDatabase(newWorld(t), "pgx")
			s := d.store(2, tallymq.Config{Timeout: patience})
			meet := d.barrier(2)
			reading, giveUp := context.WithCancel(d.ctx)
			defer giveUp()
			verify := d.handleKeys(s, 2, "ab", func(_ execer, call int32) error {
				meet()
				if call == 1 {
					s.ping(reading)
					return failure
				}
				<-reading.Done()
				return nil
			})
			d.waitForLog(waitWarning)
			giveUp()
			verify()
			equal(t, d.countLogs(reserveWarning), reserves)
		})
	}
}

func TestPoolIsNamedAfterShortTimeout(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		meet := d.barrier(2)
		d.handleKeys(d.store(2, tallymq.Config{}), 2, "ab", func(_ execer, call int32) error {
			meet()
			if call <= 2 {
				return context.DeadlineExceeded
			}
			return nil
		})()
		equal(d.T, d.countLogs("perhaps in a read through the pool"), 1)
	})
}

func TestPoolIgnoresBackgroundReadsOfSlowHandlers(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(2, tallymq.Config{Timeout: 5 * time.Second})
		meet := d.barrier(2)
		finish := d.barrier(3)
		verify := d.handleKeys(s, 1, "ab", func(execer, int32) error {
			meet()
			go s.ping(d.ctx)
			var unrelated sync.WaitGroup
			unrelated.Go(finish)
			unrelated.Wait()
			return nil
		})
		d.waitForLog(stallWarning)
		finish()
		verify()
		equal(d.T, d.countLogs(waitWarning)+d.countLogs(reserveWarning), 0)
	})
}

func TestPoolIsNamedIfOtherCodeHoldsReservedConnection(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		s := d.store(2, tallymq.Config{Timeout: 5 * time.Second, ReserveConnection: true})
		var verify func() int32
		must(d.T, s.transact(d.ctx, func(execer, *tallymq.Out) error {
			verify = d.handleKeys(s, 1, "a", func(execer, int32) error { return s.ping(d.ctx) })
			d.waitForLog(stallWarning)
			return nil
		}))
		verify()
	})
}

func TestPoolOfOneNeverGrowsUnlessProgramRaisesItsLimit(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(1)
		s := d.storeOn(db, tallymq.Config{Timeout: 5 * time.Second})
		verify := d.handleKeys(s, 1, "ab", func(execer, int32) error { return s.ping(d.ctx) })
		d.waitForLog(stallWarning)
		db.SetMaxOpenConns(0)
		verify()
		equal(d.T, d.countLogs(overflowWarning), 0)
	})
}

package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

func TestQueryTimeoutUsesOneAttempt(t *testing.T) {
	forDrivers(t, []string{"postgresql", "pq", "pgdriver", "mysql"}, func(d *database) {
		client, s := d.sqlStore(d.open(d.driver, d.source), tallymq.Config{})
		slow := "SELECT pg_sleep(1)"
		slowRows := "SELECT repeat('x', 99999), pg_sleep(n) FROM (VALUES (0), (0), (1)) AS t (n)"
		switch d.driver {
		case "mysql":
			slow = "SELECT SLEEP(1)"
			slowRows = slow
		case "pq": // It cancels the query on the server, and reports success if the query finishes first.
			slow = "SELECT pg_sleep(20)"
			slowRows = strings.Replace(slowRows, "(1)", "(20)", 1)
		}
		var attempts list[int]
		s.Handle(d.name, tallymq.HandlerOptions{}, func(ctx context.Context, tx tallysql.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			if m.Attempt == 1 {
				return errors.Join(errExpected, errorOf(tallysql.Unwrap(tx).ExecContext(ctx, slow)))
			}
			if m.Attempt == 2 {
				tx.ExecContext(ctx, slow)
			} else if rows, err := tx.QueryContext(ctx, slowRows); err == nil {
				for rows.Next() {
				}
			}
			<-ctx.Done()
			return errExpected // It hides the cause.
		})
		d.start(s.Run)
		d.publish(client, "k", "")
		d.deadLetters(1)
		equal(d.T, attempts.all(), []int{1, 2, 3})
	})
}

func TestHiddenTimeoutOfPgxUsesOneAttempt(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(2), tallymq.Config{})
		options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 4}}
		const slow = "SELECT pg_sleep(1)"
		var attempts list[int]
		s.Handle(d.name, options, func(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			switch m.Attempt {
			case 1:
				tx.Exec(ctx, slow)
			case 2:
				tx.QueryRow(ctx, slow).Scan(nil)
			case 3:
				var batch pgx.Batch
				batch.Queue(slow)
				tx.SendBatch(ctx, &batch).Close()
			default:
				rows, _ := tx.Query(ctx, slow)
				pgx.CollectRows(rows, pgx.RowToMap)
			}
			return errExpected
		})
		d.start(s.Run)
		d.publish(client, "k", "")
		d.deadLetters(1)
		equal(d.T, attempts.all(), []int{1, 2, 3, 4})
	})
}

func TestOutageAfterDeadlineOfFinishedQueryUsesNoAttempt(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		client, s := d.sqlStore(d.open(d.driver, d.source), tallymq.Config{})
		var attempts list[int]
		s.Handle(d.name, tallymq.HandlerOptions{}, func(ctx context.Context, tx tallysql.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			if len(attempts.all()) == 1 {
				query, cancel := context.WithTimeout(ctx, 5*time.Second)
				defer cancel()
				tx.ExecContext(query, "DO 1")
				<-query.Done()
				d.proxy.cut()
			}
			return errorOf(tx.ExecContext(ctx, insert("a")))
		})
		d.start(s.Run)
		d.publish(client, "k", "")
		equal(d.T, attempts.waitFor(d.T, 2), []int{1, 1})
	})
}

func TestHandlerTimeoutFreesTheWorkerAndItsConnection(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pgx", "mysql"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		release := make(chan struct{})
		var late list[error]
		// On a busy machine, later attempts may time out too.
		options := tallymq.HandlerOptions{Timeout: 2 * time.Second, Retry: tallymq.RetryPolicy{Attempts: 10}}
		s.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			err := exec(insert(fmt.Sprint(min(m.Attempt, 3))))
			switch m.Attempt {
			case 1:
				<-ctx.Done()
			case 2:
				<-release
				late.add(exec(insert("late")))
			}
			return err
		})
		d.start(s.run)
		d.publish(s.client, "k", "")
		d.waitUntilDrained()
		close(release)
		equal(d.T, late.waitFor(d.T, 1)[0] != nil, true)
		equal(d.T, d.effects(), []string{"3"})
	})
}

func TestRunStopsDespiteStuckHandler(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		var attempts list[int]
		stuck := d.store(1, tallymq.Config{Timeout: 5 * time.Second})
		stuck.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			return exec("SELECT pg_sleep(300)")
		})
		stop := d.start(stuck.run)
		d.publish(d.client(tallymq.Config{}), "k", "") // On a busy machine, 5 s may be too short for this.
		attempts.waitFor(d.T, 1)
		stop()
		d.waitForLog("no longer waits for a handler")

		next := d.store(1, tallymq.Config{})
		next.handle(tallymq.HandlerOptions{}, func(_ context.Context, _ execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			return nil
		})
		d.start(next.run)
		equal(d.T, attempts.waitFor(d.T, 2), []int{1, 1})
	})
}

func TestHandlersOfAllGroupsLeaveOneConnection(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pq"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(2)
		client, s := d.sqlStore(db, tallymq.Config{})
		for key := range 4 {
			d.publish(client, fmt.Sprint(key), "")
		}
		var reads list[error]
		for _, group := range []string{d.name, d.name + "-other"} {
			s.Handle(d.name, tallymq.HandlerOptions{Group: group, Workers: 4}, func(ctx context.Context, _ tallysql.Tx, _ *tallymq.Delivery, _ *tallymq.Out) error {
				reads.add(db.PingContext(ctx))
				return nil
			})
		}
		d.start(s.Run)
		must(d.T, errors.Join(reads.waitFor(d.T, 8)...))
	})
}

func TestStalledConsumerGivesBackWaitingMessages(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	w.publish(client, "a", "")
	w.publish(client, "b", "")
	options := tallymq.HandlerOptions{Lease: 3 * time.Second}
	w.consume(client, options, func(context.Context, *tallymq.Delivery) error { <-w.ctx.Done(); return nil })
	w.waitForLog("a handler may be stuck")
	var attempts list[int]
	w.consume(client, tallymq.HandlerOptions{}, func(_ context.Context, m *tallymq.Delivery) error { attempts.add(m.Attempt); return nil })
	equal(t, attempts.waitFor(t, 1)[0], 1)
}

func TestCloseLetsHandlersSend(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		closed := make(chan error)
		d.publish(s.client, "start", "")
		d.consume(s.client, tallymq.HandlerOptions{}, func(ctx context.Context, _ *tallymq.Delivery) error {
			go func() { closed <- s.client.Close(d.ctx) }()
			s.run(ctx) // It returns once Close has begun.
			return errors.Join(errorOf(s.client.Publish(ctx, d.message("k", "a"))), d.send(s, "b"))
		})
		must(d.T, <-closed)
		equal(d.T, d.delivered(d.client(tallymq.Config{})), []string{"a", "b"})
	})
}

func TestRunRefusesWrongDialect(t *testing.T) {
	forDrivers(t, []string{"sqlite", "postgresql", "mysql"}, func(d *database) {
		d.store(1, tallymq.Config{})
		ctx, cancel := context.WithTimeout(d.ctx, patience)
		defer cancel()
		for _, dialect := range []tallysql.Dialect{tallysql.SQLite, tallysql.PostgreSQL, tallysql.MySQL} {
			if string(dialect) != d.driver {
				s, err := tallysql.New(d.client(tallymq.Config{}), d.direct, dialect)
				must(d.T, err)
				wantText(d.T, s.Run(ctx), "the database is "+d.driver)
			}
		}
	})
}

func TestRunWaitsForUserAndNamesWrongSetting(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		d.publish(d.store(1, tallymq.Config{}).client, "k", "")
		storeWith := func(right, wrong string) *tallysql.Store {
			db := d.open(d.driver, strings.Replace(d.source, right, wrong, 1))
			s, err := tallysql.New(d.client(tallymq.Config{}), db, tallysql.PostgreSQL)
			must(d.T, err)
			s.Handle(d.name, tallymq.HandlerOptions{}, func(context.Context, tallysql.Tx, *tallymq.Delivery, *tallymq.Out) error { return nil })
			return s
		}
		stop := d.start(storeWith("/postgres?", "/typo?").Run)
		d.waitForLog("database name is wrong")
		stop() // It fails the test unless Run returns nil.

		d.start(storeWith("bank@", d.name+"@").Run)
		d.waitForLog("user or password is wrong")
		d.exec("CREATE ROLE %s LOGIN IN ROLE bank", d.name)
		d.waitUntilDrained()
	})
}

func TestMigrateNamesItsTimeoutAndTheLock(t *testing.T) {
	forDrivers(t, []string{"pq", "pgdriver"}, func(d *database) {
		blocker, err := d.direct.BeginTx(d.ctx, nil)
		must(d.T, err)
		must(d.T, errorOf(blocker.Exec("CREATE TABLE tallymq_txn ()")))
		client := d.client(tallymq.Config{Timeout: 2800 * time.Millisecond})
		s, err := tallysql.New(client, d.direct, tallysql.PostgreSQL)
		must(d.T, err)
		eventually(d.T, "the error to name the lock", func() bool {
			err := s.Migrate(d.ctx)
			wantError(d.T, err, context.DeadlineExceeded)
			return strings.Contains(err.Error(), "lock timeout")
		})
	})
}

// lib/pq waits for a reply even after its context has ended.
func TestCloseKeepsToItsContextWhileTheDatabaseIsSilent(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		s := d.store(2, tallymq.Config{})
		must(d.T, d.send(s, "leaves a marker"))
		d.delivered(s.client)
		d.proxy.isSilent.Store(true)
		defer d.proxy.cut()
		ctx, cancel := context.WithTimeout(d.ctx, time.Second)
		defer cancel()
		var results list[error]
		go func() { results.add(s.client.Close(ctx)) }()
		results.waitFor(d.T, 1)
	})
}

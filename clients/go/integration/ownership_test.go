package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

func TestHandlerMayChangeTheDatabase(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		tenant := newDatabase(d.world, d.driver)
		use := "USE " + tenant.column("SELECT DATABASE()")[0]
		s := d.store(1, tallymq.Config{})
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, m *tallymq.Delivery, out *tallymq.Out) error {
			err := errors.Join(exec(use), exec(insert(m.Key)))
			if m.Attempt == 1 {
				panic(errExpected)
			}
			if m.Key == "a" {
				out.Publish(d.message("b", ""))
			}
			return err
		})
		d.start(s.run)
		d.publish(s.client, "a", "")
		eventually(d.T, "both effects", func() bool { return len(tenant.effects()) == 2 })
		equal(d.T, d.effects(), nil)
	})
}

func TestGoroutineThatOutlivesItsFunctionCommitsNothing(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		s := d.store(1, tallymq.Config{})
		for round := range 5 {
			var writer sync.WaitGroup
			err := s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
				var written list[int]
				writer.Go(func() {
					for n := 0; exec(insert(fmt.Sprint(round, "-", n))) == nil; n++ {
						written.add(n)
					}
				})
				written.waitFor(d.T, 1)
				return errExpected
			})
			wantError(d.T, err, errExpected)
			writer.Wait()
		}
		must(d.T, d.send(s, "next"))
		equal(d.T, d.effects(), []string{"next"})
	})
}

func TestTimeoutEndsStatementWithoutContext(t *testing.T) {
	forDrivers(t, []string{"postgresql", "pq"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		options := tallymq.HandlerOptions{Timeout: time.Second, Retry: tallymq.RetryPolicy{Attempts: 10}}
		s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			if m.Attempt == 1 {
				return exec("SELECT pg_sleep(300)")
			}
			return exec(insert("a"))
		})
		d.start(s.run)
		d.publish(s.client, "k", "")
		d.waitUntilDrained()
		equal(d.T, d.effects(), []string{"a"})
	})
}

func TestFailedBeginLosesNoConnection(t *testing.T) {
	forDrivers(t, servers, func(d *database) {
		s := d.store(1, tallymq.Config{})
		must(d.T, d.send(s, "first"))
		statements := []string{"begin", "tallymq.open"}
		if d.driver == "mysql" {
			statements = []string{"start transaction", "tallymq_open"}
		}
		for _, statement := range statements {
			d.proxy.trigger.Store(&statement)
			s.transact(d.ctx, func(execer, *tallymq.Out) error { return nil }) // It may succeed on a new connection.
			equal(d.T, d.proxy.trigger.Load(), nil)
			must(d.T, d.send(s, fmt.Sprint(len(statement))))
		}
	})
}

// contextTx is one object for all callers, which finds each caller's transaction in its context.
type contextTx struct{ *sql.Tx }

func (contextTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return ctx.Value(contextTx{}).(tallysql.Tx).ExecContext(ctx, query, args...)
}

func TestEnqueueThroughSharedProxyFollowsEachTransaction(t *testing.T) {
	forDrivers(t, []string{"postgresql"}, func(d *database) {
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		ends := map[string]func(*sql.Tx) error{"kept": (*sql.Tx).Commit, "undone": (*sql.Tx).Rollback}
		var results list[error]
		for topic, end := range ends {
			tx, err := d.direct.BeginTx(d.ctx, nil)
			must(d.T, err)
			ctx := context.WithValue(d.ctx, contextTx{}, tx)
			go func() { results.add(errors.Join(s.Enqueue(ctx, contextTx{}, tallymq.Message{Topic: topic}), end(tx))) }()
		}
		must(d.T, errors.Join(results.waitFor(d.T, 2)...))
		equal(d.T, d.column("SELECT topic FROM tallymq_outbox"), []string{"kept"})
	})
}

func TestFailedEnqueueStopsCommitOnPostgreSQL(t *testing.T) {
	forDrivers(t, []string{"postgresql"}, func(d *database) {
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		tx, err := d.direct.BeginTx(d.ctx, nil)
		must(d.T, err)
		must(d.T, errorOf(tx.Exec(insert("debit"))))
		wantError(d.T, s.Enqueue(d.ctx, tx, tallymq.Message{Topic: "not a name"}), tallymq.ErrInvalidMessage)
		wantText(d.T, tx.Commit(), "rollback")
		equal(d.T, d.effects(), nil)
	})
}

func TestWorkAfterHandlersEndIsRefused(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		s := d.store(1, tallymq.Config{})
		var late list[func() []error]
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, _ *tallymq.Delivery, out *tallymq.Out) error {
			late.add(func() []error { return []error{exec(insert("late")), out.Publish(d.message("k", "late"))} })
			return nil
		})
		d.start(s.run)
		d.publish(s.client, "k", "")
		d.waitUntilDrained()
		equal(d.T, slices.Contains(late.all()[0](), nil), false)
		equal(d.T, d.effects(), nil)
	})
}

func TestLateStatementIsLoggedOnce(t *testing.T) {
	forDrivers(t, []string{"pgx", "sqlite"}, func(d *database) {
		const warning = "a statement has used a transaction after its function had returned"
		s := d.store(1, tallymq.Config{})
		var kept execer
		must(d.T, s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
			kept = exec
			return onOtherGoroutine(func() error { return exec(insert("in time")) })
		}))
		equal(d.T, d.countLogs(warning), 0)
		kept(insert("late"))
		kept(insert("later"))
		equal(d.T, d.countLogs(warning), 1)
		equal(d.T, d.effects(), []string{"in time"})
	})
}

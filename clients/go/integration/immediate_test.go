package integration

import (
	"context"
	"database/sql"
	"errors"
	"runtime/debug"
	"testing"

	"github.com/jackc/pgx/v5"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

// deep calls a function below many frames, as middleware and ORMs do.
func deep(frames int, call func() error) error {
	if frames == 0 {
		return call()
	}
	return deep(frames-1, call)
}

func onOtherGoroutine(call func() error) error {
	result := make(chan error)
	go func() { result <- call() }()
	return <-result
}

// separateWork returns the calls that take effect apart from a surrounding transaction.
func (d *database) separateWork(s *store) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Publish": func(ctx context.Context) error { return errorOf(s.client.Publish(ctx, d.message("k", "Publish"))) },
		"PublishOnce": func(ctx context.Context) error {
			return errorOf(s.client.PublishOnce(ctx, d.name, d.message("k", "PublishOnce")))
		},
		"Transact": func(ctx context.Context) error {
			return s.transact(ctx, func(_ execer, out *tallymq.Out) error { return out.Publish(d.message("k", "Transact")) })
		},
	}
}

func TestPlainPublishFailsTransactThatIgnoresRefusal(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		for _, name := range []string{"Publish", "PublishOnce"} {
			wantText(d.T, s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
				wantText(d.T, deep(20, func() error { return d.separateWork(s)[name](context.Background()) }), "nothing was sent")
				return exec(insert(name))
			}), "tallymq.Immediate(ctx)")
		}
		equal(d.T, d.countLogs("inside a database transaction"), 2)
		equal(d.T, d.effects(), nil)
		equal(d.T, d.delivered(s.client), nil)
	})
}

func TestContextThatOutlivesItsHandlerIsNotRefused(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		kept := make(chan context.Context, 1)
		s.handle(tallymq.HandlerOptions{}, func(ctx context.Context, _ execer, _ *tallymq.Delivery, _ *tallymq.Out) error {
			select {
			case kept <- context.WithoutCancel(ctx):
			default:
			}
			return nil
		})
		d.publish(s.client, "k", "first")
		stop := d.start(s.run)
		var later context.Context
		select {
		case later = <-kept:
		case <-d.ctx.Done():
			d.Fatal("the handler was not called")
		}
		stop()
		for _, call := range d.separateWork(s) {
			must(d.T, call(later))
		}
	})
}

func TestSeparateWorkFailsItsHandler(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		calls := d.separateWork(s)
		options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 1}}
		s.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			call := calls[string(m.Body)]
			if m.Key == "directly" {
				call(ctx)
			} else {
				onOtherGoroutine(func() error { return call(ctx) })
			}
			return exec(insert(m.Key + string(m.Body)))
		})
		for name := range calls {
			d.publish(s.client, "directly", name)
			d.publish(s.client, "by goroutine", name)
		}
		stop := d.start(s.run)
		for _, letter := range d.deadLetters(2 * len(calls)) {
			wantText(d.T, letter.Reason, "tallymq.Immediate(ctx)")
		}
		stop()
		equal(d.T, d.countLogs(`msg="tallymq: Client.Publish was called`), 4)
		equal(d.T, d.countLogs(`msg="tallymq: Transact was called`), 2)
		equal(d.T, d.effects(), nil)
		equal(d.T, d.delivered(s.client), nil)
	})
}

func TestPlainPublishFailsHandlerWithoutItsContext(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		calls := d.separateWork(s)
		options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 1}}
		s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			deep(20, func() error { return calls[m.Key](context.Background()) })
			return exec(insert(m.Key))
		})
		d.publish(s.client, "Publish", "in")
		d.publish(s.client, "PublishOnce", "in")
		stop := d.start(s.run)
		for _, letter := range d.deadLetters(2) {
			wantText(d.T, letter.Reason, "tallymq.Immediate(ctx)")
		}
		stop()
		equal(d.T, d.effects(), nil)
		equal(d.T, d.delivered(s.client), nil)
	})
}

func TestWorkBesideTransactionIsNotRefused(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(3, tallymq.Config{})
		other := newDatabase(d.world, "sqlite").store(1, tallymq.Config{Service: d.name + "-other"})
		own := d.separateWork(s)
		foreign := d.separateWork(other)
		must(d.T, s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
			return errors.Join(
				own["Publish"](tallymq.Immediate(d.ctx)),
				own["Transact"](tallymq.Immediate(d.ctx)),
				onOtherGoroutine(func() error { return own["PublishOnce"](d.ctx) }), // as another request does
				foreign["Publish"](tallymq.Immediate(d.ctx)),
				foreign["Transact"](d.ctx),
				exec(insert("outer")),
			)
		}))
		must(d.T, own["Publish"](d.ctx))
		equal(d.T, d.effects(), []string{"outer"})
		equal(d.T, len(d.delivered(s.client)), 6)

		wantText(d.T, s.transact(d.ctx, func(execer, *tallymq.Out) error {
			must(d.T, s.transact(tallymq.Immediate(d.ctx), func(execer, *tallymq.Out) error { return nil }))
			return own["Publish"](d.ctx)
		}), "inside a database transaction")
	})
}

func TestRefusalFailsNoOtherTransaction(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(3, tallymq.Config{})
		publish := d.separateWork(s)["Publish"]
		wrong := func() error {
			return s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
				publish(d.ctx)
				return exec(insert("wrong"))
			})
		}
		for name, call := range map[string]func() error{
			"beside": func() error { return onOtherGoroutine(wrong) },
			"around": wrong,
		} {
			must(d.T, s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
				wantText(d.T, call(), "inside a database transaction")
				return exec(insert(name))
			}))
		}
		wantText(d.T, s.transact(d.ctx, func(execer, *tallymq.Out) error {
			publish(d.ctx)
			must(d.T, d.send(s, "inside"))
			return nil
		}), "inside a database transaction")
		must(d.T, d.send(s, "later"))
		equal(d.T, d.effects(), []string{"around", "beside", "inside", "later"})
	})
}

func TestProgramKeepsItsOwnSettingForMemoryFaults(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		for _, isOn := range []bool{false, true} {
			debug.SetPanicOnFault(isOn)
			s.transact(d.ctx, func(execer, *tallymq.Out) error { return d.separateWork(s)["Publish"](d.ctx) })
			equal(d.T, debug.SetPanicOnFault(false), isOn)
		}
	})
}

var readOnly = sql.TxOptions{ReadOnly: true}

func TestHandlerMayBeginReadOnlyTransaction(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		s := d.store(3, tallymq.Config{})
		options := tallymq.HandlerOptions{Workers: 1, Retry: tallymq.RetryPolicy{Attempts: 1}}
		s.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			err := s.transactWith(ctx, readOnly, func(second execer, out *tallymq.Out) error {
				switch m.Key {
				case "writes":
					return second(insert("second"))
				case "publishes":
					return out.Publish(d.message("k", "second"))
				}
				return second("SELECT * FROM effect")
			})
			if m.Key == "publishes" {
				err = nil // The refusal fails the attempt all the same.
			}
			return errors.Join(err, exec(insert(m.Key)))
		})
		for _, key := range []string{"reads", "writes", "publishes"} {
			d.publish(s.client, key, "")
		}
		stop := d.start(s.run)
		d.deadLetters(2)
		d.waitUntilDrained()
		stop()
		equal(d.T, d.effects(), []string{"reads"})
		equal(d.T, d.countLogs(`ERROR msg="tallymq: a read-only transaction cannot publish`), 1)
		equal(d.T, d.delivered(s.client), nil)
	})
}

func TestConnectionWritesAgainAfterReadOnlyTransaction(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		must(d.T, s.transactWith(d.ctx, readOnly, func(exec execer, _ *tallymq.Out) error { return exec("SELECT 1") }))
		must(d.T, d.send(s, "after"))
	})
}

func TestEnqueueFailsTransactThatIgnoresRefusal(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		message := d.message("k", "")
		pool := d.pool(1)
		_, onPgx := d.pgxStore(pool, tallymq.Config{})
		_, onSQL := d.sqlStore(d.direct, tallymq.Config{})
		wantText(d.T, onPgx.Transact(d.ctx, func(tx pgx.Tx, _ *tallymq.Out) error {
			onPgx.Enqueue(d.ctx, tx, message)
			return nil
		}), "use out.Publish")
		wantText(d.T, onSQL.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			onSQL.Enqueue(d.ctx, tx, message)
			return nil
		}), "use out.Publish")
		equal(d.T, d.countLogs("nothing was enqueued"), 2)

		must(d.T, pgx.BeginFunc(d.ctx, pool, func(tx pgx.Tx) error { return onPgx.Enqueue(d.ctx, tx, message) }))
		equal(d.T, d.column("SELECT COUNT(*) FROM tallymq_outbox"), []string{"1"})
	})
}

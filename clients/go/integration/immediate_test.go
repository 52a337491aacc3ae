package integration

import (
	"context"
	"errors"
	"testing"

	"tallymq.example/tallymq"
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

func TestPlainPublishIsRefusedInTransact(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		for _, name := range []string{"Publish", "PublishOnce"} {
			wantText(d.T, s.transact(d.ctx, func(exec execer, _ *tallymq.Out) error {
				return errors.Join(exec(insert(name)), deep(20, func() error { return d.separateWork(s)[name](d.ctx) }))
			}), "tallymq.Immediate(ctx)")
		}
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
		equal(d.T, d.effects(), nil)
		equal(d.T, d.delivered(s.client), nil)
	})
}

func TestPlainPublishIsRefusedInHandlerWithoutItsContext(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		calls := d.separateWork(s)
		options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 1}}
		s.handle(options, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			return errors.Join(exec(insert(m.Key)), deep(20, func() error { return calls[m.Key](context.Background()) }))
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

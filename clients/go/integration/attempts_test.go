package integration

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"tallymq.example/tallymq"
)

func TestLastAttemptMarksJobAsFailed(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(1), tallymq.Config{})
		s.Handle(d.name, tallymq.HandlerOptions{}, func(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, out *tallymq.Out) error {
			if m.Key != "job" {
				return nil
			}
			err := pgx.BeginFunc(ctx, tx, func(job pgx.Tx) error {
				job.Exec(ctx, insert("half done"))
				return errorOf(job.Exec(ctx, "SELECT 1 / 0"))
			})
			if err == nil || !m.LastAttempt {
				return err
			}
			out.Publish(d.message("k", "failed"))
			return errorOf(tx.Exec(ctx, "INSERT INTO effect VALUES ('failed', $1)", m.Attempt))
		})
		d.start(s.Run)
		d.publish(client, "job", "")
		eventually(d.T, "the mark", func() bool { return len(d.effects()) > 0 })
		equal(d.T, d.column("SELECT name || ' in attempt ' || n FROM effect"), []string{"failed in attempt 3"})
		equal(d.T, d.delivered(client), []string{"failed"})
	})
}

func TestPostponingIsNoFailureInSpansOrLogs(t *testing.T) {
	w := newWorld(t)
	traces := w.traces()
	client := w.client(traces.config)
	w.consume(client, tallymq.HandlerOptions{}, func(context.Context, *tallymq.Delivery) error { return tallymq.Postpone(time.Hour) })
	w.publish(client, "k", "")
	span := traces.ended("process "+w.name, 1)[0]
	equal(t, attributeOf(span, "messaging.tallymq.outcome"), "Postpone")
	equal(t, attributeOf(span, "error.type"), "")
	equal(t, w.countLogs("a message failed"), 0)
	equal(t, w.countLogs("give the delay a unit"), 0)
}

func TestPostponingKeepsConnectionInPool(t *testing.T) {
	forDrivers(t, []string{"pgx", "postgresql"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		var calls atomic.Int64
		s.handle(tallymq.HandlerOptions{}, func(context.Context, execer, *tallymq.Delivery, *tallymq.Out) error {
			if calls.Add(1) < 3 {
				return tallymq.Postpone(time.Millisecond)
			}
			return nil
		})
		d.publish(s.client, "k", "")
		d.start(s.run)
		d.waitUntilDrained()
		equal(d.T, len(d.proxy.conns.all()), 1)
	})
}

const breakConnection = "SELECT pg_terminate_backend(pg_backend_pid())"

func TestMessageThatBreaksEachConnectionGetsFreeRunsOnce(t *testing.T) {
	forDrivers(t, []string{"pgx", "postgresql"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		var attempts list[int]
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			exec(breakConnection)
			return nil
		})
		d.publish(s.client, "k", "")
		d.start(s.run)
		wantText(d.T, d.deadLetters(1)[0].Reason, "has broken 7 times")
		equal(d.T, attempts.all(), []int{1, 1, 1, 1, 1, 2, 3})
	})
}

func TestPostponingWithoutUnitWarns(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	w.consume(client, tallymq.HandlerOptions{}, func(context.Context, *tallymq.Delivery) error { return tallymq.Postpone(30) })
	w.publish(client, "k", "")
	eventually(t, "the warning", func() bool { return w.countLogs("give the delay a unit") > 0 })
}

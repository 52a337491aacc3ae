package integration

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/cespare/xxhash/v2"

	"tallymq.example/tallymq"
)

// recordCalls runs a handler that applies each message, and returns the bodies with which it is called.
func (d *database) recordCalls(s *store, options tallymq.HandlerOptions) *list[string] {
	var calls list[string]
	s.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, out *tallymq.Out) error {
		calls.add(string(m.Body))
		return apply(ctx, exec, m, out)
	})
	d.start(s.run)
	return &calls
}

func (d *database) insertFutureToken(key string) {
	d.exec("INSERT INTO tallymq_turn VALUES ('%s', '%[1]s', '%016x', 0, %d, 1)", d.name, xxhash.Sum64String(key), 1<<62)
}

func TestInboxSkipsDuplicateAndStaleDeliveries(t *testing.T) {
	t.Parallel()
	for _, stack := range []struct{ driver, parameters string }{
		{"sqlite", ""},
		{"mysql", ""},
		{"mysql", "?clientFoundRows=true&sql_mode='ANSI_QUOTES,NO_BACKSLASH_ESCAPES'"},
		{"pgx", ""},
		{"pgx", "&default_transaction_isolation=serializable"},
		{"pgx", "&default_query_exec_mode=exec"},
		{"pgx", "&default_query_exec_mode=simple_protocol"},
		{"postgresql", ""},
		{"pq", ""},
		{"pgdriver", ""},
	} {
		t.Run(stack.driver+stack.parameters, func(t *testing.T) {
			d := newDatabase(newWorld(t), stack.driver)
			d.source += stack.parameters
			s := d.store(2, tallymq.Config{})
			d.exec("INSERT INTO tallymq_inbox VALUES ('%s', '%s', '%[1]s', 0, 0, 1)", d.name, d.publish(s.client, "seen", "duplicate"))
			d.insertFutureToken("old")
			d.publish(s.client, "old", "stale")
			d.publish(s.client, "k", "first")
			d.publish(s.client, "k", "second")
			calls := d.recordCalls(s, tallymq.HandlerOptions{})
			wantText(t, d.deadLetters(1)[0].Reason, "too late")
			d.waitUntilDrained()
			equal(t, calls.all(), []string{"first", "second"})
			equal(t, d.effects(), []string{"first", "second"})
			equal(t, d.column("SELECT COUNT(*) FROM tallymq_inbox WHERE created_ms > 1 AND queue_offset >= 0"), []string{"3"})
			// The other rows are the dead letter's two.
			equal(t, d.column("SELECT queue_offset FROM tallymq_inbox WHERE queue_offset < 0"), []string{"-1", "-1"})
			// The duplicate has written no row for its key, and the stale delivery has changed none.
			equal(t, d.column("SELECT COUNT(*) FROM tallymq_turn"), []string{"2"})
			equal(t, d.column("SELECT MAX(token) FROM tallymq_turn WHERE changed_ms = 1"), []string{fmt.Sprint(1 << 62)})
		})
	}
}

// The insert takes its snapshot, and then waits for a cleanup that moves the key's token into the watermark.
func TestStaleDeliveryThatWaitsForCleanupIsNotHandled(t *testing.T) {
	for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		t.Run(level.String(), func(t *testing.T) {
			forDrivers(t, []string{"pgx", "postgresql"}, func(d *database) {
				s := d.store(2, tallymq.Config{})
				d.insertFutureToken("k")
				cleanup, err := d.direct.Begin()
				must(d.T, err)
				defer cleanup.Rollback()
				var pid int
				must(d.T, cleanup.QueryRow(`WITH gone AS (DELETE FROM tallymq_turn RETURNING *)
					INSERT INTO tallymq_turn SELECT consumer_group, topic, 'queue ' || $1::integer, $1, token, 1 FROM gone
					RETURNING pg_backend_pid()`, xxhash.Sum64String("k")%4).Scan(&pid))
				d.publish(s.client, "k", "stale")
				calls := d.recordCalls(s, tallymq.HandlerOptions{Isolation: level})
				eventually(d.T, "the insert to wait", func() bool {
					return len(d.column(fmt.Sprint("SELECT pid FROM pg_stat_activity WHERE ", pid, " = ANY(pg_blocking_pids(pid))"))) > 0
				})
				must(d.T, cleanup.Commit())
				d.waitUntilDrained()
				equal(d.T, calls.all(), nil)
			})
		})
	}
}

func TestSerializableInsertTakesNoPredicateLock(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(2, tallymq.Config{})
		var locks list[string]
		s.handle(tallymq.HandlerOptions{Isolation: sql.LevelSerializable}, func(context.Context, execer, *tallymq.Delivery, *tallymq.Out) error {
			locks.add(d.column(`SELECT count(*) FROM pg_locks JOIN pg_class ON oid = relation
				WHERE mode = 'SIReadLock' AND relnamespace = current_schema()::regnamespace`)[0])
			return nil
		})
		d.start(s.run)
		d.publish(s.client, "k", "inserts the key's row")
		d.publish(s.client, "k", "updates it")
		equal(d.T, locks.waitFor(d.T, 2), []string{"0", "0"})
	})
}

package integration

// These tests run each program on a plain transaction, in Transact and in a handler, and compare the outcomes.

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

type programs[Tx any] map[string]func(Tx) error

// scripts are lists of statements. Most are valid in some dialects only, and must then fail alike in the others.
var scripts = [][]string{
	{"SELECT 1 -- ; COMMIT"},
	{"SELECT 1 # ; COMMIT"},
	{"/* a */ SELECT CASE WHEN 1 = 1 THEN 1 /* b */ END"},
	{"/* a /* b */ COMMIT */ SELECT 1"},
	{insert("a; rollback to b"), insert("it''s; release b"), insert("c; COMMIT; d")},
	{insert(`a\'; rollback to b`)},
	{`INSERT INTO effect VALUES (E'a\'; rollback to b', 0), ($q$; rollback to c$q$, 0)`},
	{`SELECT 1 AS "; rollback to a"`, "SELECT 1 /* ; rollback to a */"},
	{"SAVEPOINT a", insert("undone"), "ROLLBACK /* only */ TO a/**/", "RELEASE SAVEPOINT a"},
	{"DO $$ BEGIN PERFORM 1; BEGIN NULL; END; END $$"},
	{"CREATE /* scratch */ TEMPORARY TABLE scratch (n INTEGER)", "DROP /* it */ TEMPORARY TABLE scratch"},
	{"CREATE TEMPORARY TRIGGER note AFTER INSERT ON effect BEGIN SELECT 1; END", "DROP TRIGGER note"},
	{"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "INSERT INTO effect VALUES (current_setting('transaction_isolation'), 0)"},
	{"INSERT INTO effect VALUES ('a', 0); RESET ALL"},
	{insert("twice"), insert("twice")},
}

func (p programs[Tx]) addScripts(exec func(Tx, string) error) programs[Tx] {
	for _, script := range scripts {
		p[strings.Join(script, " | ")] = func(tx Tx) error {
			for _, statement := range script {
				if err := exec(tx, statement); err != nil {
					return err
				}
			}
			return exec(tx, insert("done"))
		}
	}
	return p
}

// compare fails if a store's transaction differs from a plain one in its success or its rows, or sends other messages
// than those of its commits. It returns the names of the programs that fail everywhere.
func compare[Tx any](d *database, client *tallymq.Client, s *tallymq.Store[Tx], plain func(func(Tx) error) error, all programs[Tx]) (failing []string) {
	run := func(name string, tx Tx, out *tallymq.Out) error {
		return errors.Join(out.Publish(d.message("k", name)), all[name](tx))
	}
	requests := d.name + "-requests"
	must(d.T, client.DeclareTopic(d.ctx, requests, tallymq.TopicOptions{OrderedByKey: true, Queues: 1}))
	var ends list[bool]
	options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 1}}
	s.Handle(requests, options, func(_ context.Context, tx Tx, m *tallymq.Delivery, out *tallymq.Out) error {
		if len(m.Body) == 0 {
			ends.add(true)
			return nil
		}
		return run(string(m.Body), tx, out)
	})
	d.start(s.Run)
	takeRows := func() []string {
		defer d.exec("DELETE FROM effect")
		return d.effects()
	}

	var committed []string
	for name, program := range all {
		plainErr := plain(program)
		want := takeRows()
		if plainErr == nil {
			committed = append(committed, name, name)
		} else {
			failing = append(failing, name)
		}
		err := s.Transact(d.ctx, func(tx Tx, out *tallymq.Out) error { return run(name, tx, out) })
		if got := takeRows(); (err == nil) != (plainErr == nil) || !slices.Equal(got, want) {
			d.Errorf("%s: Transact gave %q and %v, but a plain transaction %q and %v", name, got, err, want, plainErr)
		}
		count := len(ends.all())
		for _, body := range []string{name, ""} {
			_, err := client.Publish(d.ctx, tallymq.Message{Topic: requests, Key: "k", Body: []byte(body)})
			must(d.T, err)
		}
		ends.waitFor(d.T, count+1)
		if got := takeRows(); !slices.Equal(got, want) {
			d.Errorf("%s: a handler gave %q, but a plain transaction %q", name, got, want)
		}
	}
	equal(d.T, d.delivered(client), committed)
	equal(d.T, d.countLogs("messages wait"), 0)
	return failing
}

// plainSQL returns a function that runs a program on a plain *sql.Tx.
func plainSQL(db *sql.DB) func(func(tallysql.Tx) error) error {
	return func(program func(tallysql.Tx) error) error {
		tx, err := db.Begin()
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := program(tx); err != nil {
			return err
		}
		return tx.Commit()
	}
}

func TestSQLTransactionBehavesLikePlainOne(t *testing.T) {
	forDrivers(t, []string{"sqlite", "postgresql", "pq", "mysql"}, func(d *database) {
		db := d.open(d.driver, strings.Replace(d.source, "_busy_timeout=0", "_busy_timeout=60000", 1))
		client, s := d.sqlStore(db, tallymq.Config{})
		exec := func(tx tallysql.Tx, statement string) error { return errorOf(tx.ExecContext(d.ctx, statement)) }
		const query = "SELECT 1 UNION SELECT 2"
		prepared, err := db.Prepare(insert("a"))
		must(d.T, err)
		failing := compare(d, client, s, plainSQL(db), programs[tallysql.Tx]{
			"open rows": func(tx tallysql.Tx) error {
				return errors.Join(exec(tx, insert("a")), errorOf(tx.QueryContext(d.ctx, query)))
			},
			"an open row": func(tx tallysql.Tx) error {
				return errors.Join(exec(tx, insert("a")), tx.QueryRowContext(d.ctx, query).Err())
			},
			"an open statement": func(tx tallysql.Tx) error {
				statement, err := tx.PrepareContext(d.ctx, insert("a"))
				if err != nil {
					return err
				}
				return errorOf(statement.Exec())
			},
			"a statement of the pool": func(tx tallysql.Tx) error { return errorOf(tallysql.Stmt(d.ctx, tx, prepared).Exec()) },
			"an ignored error": func(tx tallysql.Tx) error {
				defer exec(tx, "nonsense")
				return exec(tx, insert("a"))
			},
		}.addScripts(exec))
		equal(d.T, slices.Contains(failing, "open rows"), false)
	})
}

func TestPgxTransactionBehavesLikePlainOne(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		pool := d.pool(2)
		client, s := d.pgxStore(pool, tallymq.Config{})
		exec := func(tx pgx.Tx, statement string) error { return errorOf(tx.Exec(d.ctx, statement)) }
		plain := func(program func(pgx.Tx) error) error { return pgx.BeginFunc(d.ctx, pool, program) }
		failing := compare(d, client, s, plain, programs[pgx.Tx]{
			"open rows": func(tx pgx.Tx) error {
				return errors.Join(exec(tx, insert("a")), errorOf(tx.Query(context.Background(), "SELECT 1")))
			},
			"a copy": func(tx pgx.Tx) error {
				return errorOf(tx.CopyFrom(d.ctx, pgx.Identifier{"effect"}, []string{"name"}, pgx.CopyFromRows([][]any{{"a"}})))
			},
			"a batch": func(tx pgx.Tx) error {
				var batch pgx.Batch
				batch.Queue(insert("a; rollback to b"))
				return tx.SendBatch(d.ctx, &batch).Close()
			},
			"a nested transaction": func(tx pgx.Tx) error {
				pgx.BeginFunc(d.ctx, tx, func(inner pgx.Tx) error { return errors.Join(exec(inner, insert("undone")), errExpected) })
				return exec(tx, insert("a"))
			},
		}.addScripts(exec))
		equal(d.T, slices.Contains(failing, "a copy"), false)
	})
}

func TestStaleConnectionsArePassedOver(t *testing.T) {
	forDrivers(t, []string{"pq", "mysql"}, func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxIdleConns(5)
		_, s := d.sqlStore(db, tallymq.Config{})
		makeStale := func() {
			defer d.proxy.cut()
			for range 5 {
				conn, err := db.Conn(d.ctx)
				must(d.T, err)
				defer conn.Close()
			}
		}
		makeStale()
		must(d.T, plainSQL(db)(func(tallysql.Tx) error { return nil }))
		makeStale()
		must(d.T, s.Transact(d.ctx, func(tallysql.Tx, *tallymq.Out) error { return nil }))
	})
}

func TestOptionsApplyToOneTransaction(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		note := func(exec execer, _ *tallymq.Out) error {
			return exec("INSERT INTO effect VALUES (current_setting('transaction_isolation'), 0)")
		}
		wantText(d.T, s.transactWith(d.ctx, sql.TxOptions{ReadOnly: true}, note), "read-only")
		wantText(d.T, s.transactWith(d.ctx, sql.TxOptions{Isolation: sql.LevelLinearizable}, note), "is one of")
		must(d.T, s.transactWith(d.ctx, sql.TxOptions{Isolation: sql.LevelSerializable}, note))
		must(d.T, s.transact(d.ctx, note))
		s.handle(tallymq.HandlerOptions{Isolation: sql.LevelRepeatableRead},
			func(_ context.Context, exec execer, _ *tallymq.Delivery, out *tallymq.Out) error {
				return note(exec, out)
			})
		d.start(s.run)
		d.publish(s.client, "k", "")
		d.waitUntilDrained()
		equal(d.T, d.effects(), []string{"read committed", "repeatable read", "serializable"})
	})
}

func TestViolationAtCommitIsCertain(t *testing.T) {
	forDrivers(t, []string{"pq", "pgdriver"}, func(d *database) {
		d.exec("ALTER TABLE effect ADD UNIQUE (n) INITIALLY DEFERRED")
		s := d.store(1, tallymq.Config{})
		must(d.T, d.send(s, "a"))
		err := d.send(s, "b")
		wantText(d.T, err, "duplicate key")
		equal(d.T, errors.Is(err, tallymq.ErrOutcomeUnknown), false)
	})
}

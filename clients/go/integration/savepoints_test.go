package integration

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

// savepointSteps are statements by their names. In a program, the further step "send" inserts a row and publishes.
var savepointSteps = map[string]string{
	"a": "SAVEPOINT a", "undo a": "ROLLBACK TO a", "keep a": "RELEASE SAVEPOINT a",
	"b": "SAVEPOINT b", "undo b": "ROLLBACK TO b", "keep b": "RELEASE SAVEPOINT b",
}

// trySavepoints runs each program with all of its steps on a path, and again with only the last one.
func trySavepoints[Tx any](d *database, s *tallymq.Store[Tx], name string, exec func(Tx, string) error, path func(Tx) execer) {
	for i, program := range []struct {
		steps []string
		want  error
	}{
		{[]string{"a", "send", "undo a"}, tallymq.ErrTxUndone},
		{[]string{"a", "b", "send", "keep b", "undo a"}, tallymq.ErrTxUndone},
		{[]string{"a", "send", "b", "undo a"}, tallymq.ErrTxUndone},
		{[]string{"a", "send", "b", "undo b"}, nil},
		{[]string{"a", "send", "a", "undo a"}, nil},
		{[]string{"a", "undo a", "send", "keep a"}, nil},
		{[]string{"send", "a", "undo a"}, nil},
	} {
		for _, first := range []int{0, len(program.steps) - 1} {
			label := fmt.Sprint(name, i, first)
			err := s.Transact(d.ctx, func(tx Tx, out *tallymq.Out) error {
				run := path(tx)
				for j, step := range program.steps {
					switch {
					case step == "send":
						must(d.T, errors.Join(exec(tx, insert(label)), out.Publish(d.message("k", label))))
					case j < first:
						must(d.T, exec(tx, savepointSteps[step]))
					default:
						must(d.T, run(step))
					}
				}
				return nil
			})
			if !errors.Is(err, program.want) {
				d.Errorf("%s, %q: got %v, want %v", label, program.steps, err, program.want)
			}
		}
	}
}

func (d *database) needPreparedSavepoints() {
	if d.driver == "mysql" && !strings.Contains(d.column("SELECT VERSION()")[0], "MariaDB") {
		d.Skip("MySQL, unlike MariaDB, cannot prepare a savepoint statement")
	}
}

func TestSavepointsInPreparedStatements(t *testing.T) {
	forDrivers(t, unwrappedDrivers, func(d *database) {
		d.needPreparedSavepoints()
		db := d.open(d.driver, d.source)
		client, s := d.sqlStore(db, tallymq.Config{})
		exec := func(tx tallysql.Tx, statement string) error { return errorOf(tx.ExecContext(d.ctx, statement)) }
		prepare := func(on tallysql.Tx) map[string]*sql.Stmt {
			prepared := map[string]*sql.Stmt{}
			for step, text := range savepointSteps {
				statement, err := on.PrepareContext(d.ctx, text)
				must(d.T, err)
				prepared[step] = statement
			}
			return prepared
		}
		onPool := prepare(db)
		trySavepoints(d, s, "pool", exec, func(tx tallysql.Tx) execer {
			return func(step string) error { return errorOf(tallysql.Stmt(d.ctx, tx, onPool[step]).Exec()) }
		})
		trySavepoints(d, s, "tx", exec, func(tx tallysql.Tx) execer {
			onTx := prepare(tx)
			return func(step string) error { return errorOf(onTx[step].Exec()) }
		})
		equal(d.T, d.delivered(client), d.effects())
	})
}

func TestSavepointsInNamedStatements(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		pool := d.pool(1)
		client, s := d.pgxStore(pool, tallymq.Config{})
		must(d.T, pgx.BeginFunc(d.ctx, pool, func(tx pgx.Tx) error {
			for step, text := range savepointSteps {
				must(d.T, errorOf(tx.Prepare(d.ctx, step, text)))
			}
			return errorOf(tx.Prepare(d.ctx, "finish", "COMMIT"))
		}))
		exec := func(tx pgx.Tx, statement string) error { return errorOf(tx.Exec(d.ctx, statement)) }
		try := func(name string, run func(pgx.Tx, string) error) {
			trySavepoints(d, s, name, exec, func(tx pgx.Tx) execer { return func(step string) error { return run(tx, step) } })
		}
		try("batch", func(tx pgx.Tx, step string) error {
			var batch pgx.Batch
			batch.Queue(step)
			return tx.SendBatch(d.ctx, &batch).Close()
		})
		try("conn", func(tx pgx.Tx, step string) error { return errors.Join(tx.Conn().Ping(d.ctx), exec(tx, step)) })
		try("exec", exec)
		try("prepare", func(tx pgx.Tx, step string) error {
			must(d.T, errorOf(tx.Prepare(d.ctx, "never run", "ROLLBACK TO a")))
			return exec(tx, step)
		})
		try("query", func(tx pgx.Tx, step string) error {
			rows, _ := tx.Query(d.ctx, step)
			rows.Close()
			return rows.Err()
		})
		wantError(d.T, s.Transact(d.ctx, func(tx pgx.Tx, _ *tallymq.Out) error {
			return errors.Join(exec(tx, insert("early")), exec(tx, "finish"))
		}), tallymq.ErrTxControl)
		must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
			out.Publish(d.message("k", "unseen"))
			return errors.Join(exec(tx, insert("unseen")), errorOf(tx.Conn().Exec(d.ctx, "a")), exec(tx, "undo a"))
		}))
		equal(d.T, d.delivered(client), d.effects())
	})
}

func TestProcedureInsideSavepointOfMessageIsRefused(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		const call = "CALL retreat()"
		d.exec("CREATE PROCEDURE retreat() ROLLBACK TO a")
		client, s := d.sqlStore(d.direct, tallymq.Config{})
		onPool, err := d.direct.Prepare(call)
		must(d.T, err)
		try := func(path string, steps ...string) error {
			return s.Transact(d.ctx, func(tx tallysql.Tx, out *tallymq.Out) error {
				onTx, err := tx.PrepareContext(d.ctx, call)
				must(d.T, err)
				prepared := map[string]*sql.Stmt{"tx": onTx, "pool": tallysql.Stmt(d.ctx, tx, onPool)}[path]
				for _, step := range steps {
					switch {
					case step == "send":
						must(d.T, out.Publish(d.message("k", path)))
					case step == call && prepared != nil:
						must(d.T, errorOf(prepared.Exec()))
					default:
						must(d.T, errorOf(tx.ExecContext(d.ctx, step)))
					}
				}
				return nil
			})
		}
		for _, path := range []string{"text", "tx", "pool"} {
			wantError(d.T, try(path, "SAVEPOINT a", "send", call), tallymq.ErrTxUndone)
			must(d.T, try(path, "send", "SAVEPOINT a", call))
			must(d.T, try(path, "SAVEPOINT a", call, "send"))
		}
		equal(d.T, d.delivered(client), []string{"text", "text", "tx", "tx", "pool", "pool"})
	})
}

func TestSavepointUndoesFailedPublish(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(1), tallymq.Config{})
		fail := func(out *tallymq.Out) error { return out.PublishJSON(d.name, "k", make(chan int)) }
		must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
			wantError(d.T, pgx.BeginFunc(d.ctx, tx, func(pgx.Tx) error { return fail(out) }), tallymq.ErrInvalidMessage)
			return out.Publish(d.message("k", "fallback"))
		}))
		wantError(d.T, s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
			fail(out)
			pgx.BeginFunc(d.ctx, tx, func(pgx.Tx) error { return fail(out) })
			return out.Publish(d.message("k", "lost"))
		}), tallymq.ErrInvalidMessage)
		equal(d.T, d.delivered(client), []string{"fallback"})
	})
}

func TestPgxConnWarnsOnceForEachLineThatPublishes(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		_, s := d.pgxStore(d.pool(1), tallymq.Config{})
		for messages, warnings := range []int{0, 2, 2} {
			must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
				for range messages {
					out.Publish(d.message("k", ""))
				}
				rows, _ := tx.Query(d.ctx, "SELECT 1")
				rows.Close()
				must(d.T, rows.Conn().Ping(d.ctx))
				return tx.Conn().Ping(d.ctx)
			}))
			equal(d.T, d.countLogs("savepoints_test.go:"), warnings)
		}
	})
}

func TestPgxConnLeavesConnectionUnchanged(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		pool := d.pool(1)
		_, s := d.pgxStore(pool, tallymq.Config{})
		must(d.T, pool.AcquireFunc(d.ctx, func(conn *pgxpool.Conn) error {
			conn.Conn().PgConn().Frontend().Trace(d, pgproto3.TracerOptions{})
			return nil
		}))
		must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, _ *tallymq.Out) error {
			var group errgroup.Group
			group.Go(func() error { return errorOf(tx.Exec(d.ctx, "SELECT 1")) })
			conn := tx.Conn() // A program does this to cancel a running query.
			return errors.Join(group.Wait(), errorOf(conn.Exec(d.ctx, "SELECT 'traced'")))
		}))
		equal(d.T, d.countLogs("SELECT 'traced'"), 1)
	})
}

package integration

import (
	"database/sql"
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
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

func TestSavepointsInPreparedStatements(t *testing.T) {
	forDrivers(t, unwrappedDrivers, func(d *database) {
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

func TestSavepointsOnPgxConnection(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(1), tallymq.Config{})
		exec := func(tx pgx.Tx, statement string) error { return errorOf(tx.Exec(d.ctx, statement)) }
		try := func(name string, run func(pgx.Tx, string) error) {
			trySavepoints(d, s, name, exec, func(tx pgx.Tx) execer { return func(step string) error { return run(tx, step) } })
		}
		try("batch", func(tx pgx.Tx, step string) error {
			var batch pgx.Batch
			batch.Queue(savepointSteps[step])
			return tx.Conn().SendBatch(d.ctx, &batch).Close()
		})
		try("conn", func(tx pgx.Tx, step string) error { return errorOf(tx.Conn().Exec(d.ctx, savepointSteps[step])) })
		must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, _ *tallymq.Out) error {
			for step, text := range savepointSteps {
				must(d.T, errorOf(tx.Prepare(d.ctx, step, text)))
			}
			return nil
		}))
		try("named", exec)
		try("pgconn", func(tx pgx.Tx, step string) error {
			return tx.Conn().PgConn().Exec(d.ctx, "SELECT 1;\n"+savepointSteps[step]).Close()
		})
		try("rows", func(tx pgx.Tx, step string) error {
			rows, _ := tx.Query(d.ctx, "SELECT 1")
			rows.Close()
			return errorOf(rows.Conn().Exec(d.ctx, savepointSteps[step]))
		})
		equal(d.T, d.delivered(client), d.effects())
		equal(d.T, d.countLogs("unknown savepoint"), 0)
	})
}

func TestSavepointsAroundPublishOnBusyConnection(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		client, s := d.pgxStore(d.pool(1), tallymq.Config{})
		run := func(name string, ending ...string) error {
			return s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
				conn := tx.Conn()
				conn.Exec(d.ctx, "SAVEPOINT a; SELECT 1 / 0; RELEASE a")
				must(d.T, errorOf(tx.Exec(d.ctx, "ROLLBACK TO a")))
				rows, _ := conn.Query(d.ctx, insert(name)+" RETURNING name")
				var group errgroup.Group
				group.Go(func() error { return out.Publish(d.message("k", name)) })
				rows.Close()
				must(d.T, group.Wait())
				var batch pgconn.Batch // The trace has its results, but not its statements.
				for _, statement := range ending {
					batch.ExecParams(statement, nil, nil, nil, nil)
				}
				return conn.PgConn().ExecBatch(d.ctx, &batch).Close()
			})
		}
		wantError(d.T, run("undone", "ROLLBACK TO a"), tallymq.ErrTxUndone)
		wantError(d.T, run("ended", "ROLLBACK"), tallymq.ErrTxEnded)
		must(d.T, run("a", "RELEASE a", "SAVEPOINT b", "ROLLBACK TO b"))
		equal(d.T, d.countLogs("unknown savepoint"), 0)
		must(d.T, run("b", "SAVEPOINT b", "ROLLBACK TO b"))
		equal(d.T, d.countLogs("unknown savepoint"), 1)
		must(d.T, s.Transact(d.ctx, func(tx pgx.Tx, out *tallymq.Out) error {
			out.Publish(d.message("k", "c"))
			pgx.BeginFunc(d.ctx, tx, func(inner pgx.Tx) error { return errorOf(inner.Conn().Exec(d.ctx, "nonsense")) })
			return errorOf(tx.Exec(d.ctx, insert("c")))
		}))
		equal(d.T, d.delivered(client), d.effects())
	})
}

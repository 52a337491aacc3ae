package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"golang.org/x/sync/errgroup"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

var unwrappedDrivers = []string{"sqlite", "postgresql", "pq", "mysql"}

func TestUnwrappedTransactionCannotEndEarly(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pq", "mysql"}, func(d *database) {
		client, s := d.sqlStore(d.open(d.driver, d.source), tallymq.Config{})
		endings := programs[*sql.Tx]{
			"Commit":   func(tx *sql.Tx) error { defer tx.Rollback(); return tx.Commit() },
			"Rollback": (*sql.Tx).Rollback,
			"COMMIT":   func(tx *sql.Tx) error { return errorOf(tx.Exec("COMMIT")) },
			"a script": func(tx *sql.Tx) error { return errorOf(tx.Exec("SELECT 1; COMMIT; SELECT 2")) },
			"ROLLBACK": func(tx *sql.Tx) error { return errorOf(tx.Query("ROLLBACK")) },
		}
		run := func(name string, tx tallysql.Tx, out *tallymq.Out) error {
			defer endings[name](tallysql.Unwrap(tx))
			return errors.Join(errorOf(tallysql.Unwrap(tx).Exec(insert(name))), out.Publish(d.message("k", "lost")))
		}
		options := tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 1}}
		s.Handle(d.name, options, func(_ context.Context, tx tallysql.Tx, m *tallymq.Delivery, out *tallymq.Out) error {
			return run(m.Key, tx, out)
		})
		stop := d.start(s.Run)
		for name := range endings {
			err := s.Transact(d.ctx, func(tx tallysql.Tx, out *tallymq.Out) error { return run(name, tx, out) })
			wantError(d.T, err, tallymq.ErrTxControl)
			d.publish(client, name, "")
		}
		d.deadLetters(len(endings))
		stop()
		// No inbox row was ever committed, so no crash could have made a redelivery look like a duplicate.
		equal(d.T, d.column("SELECT message_id FROM tallymq_inbox WHERE queue_offset >= 0"), nil)
		// Each of the five dead letters has its two rows.
		equal(d.T, d.column("SELECT COUNT(*) FROM tallymq_inbox WHERE queue_offset < 0"), []string{"10"})
		equal(d.T, d.effects(), nil)
		equal(d.T, d.delivered(client), nil)
		equal(d.T, d.countLogs("messages wait"), 0)
	})
}

func TestMessagesFollowUnwrappedSavepoints(t *testing.T) {
	forDrivers(t, unwrappedDrivers, func(d *database) {
		d.needPreparedSavepoints()
		client, s := d.sqlStore(d.open(d.driver, d.source), tallymq.Config{})
		run := func(name string, steps ...string) error {
			return s.Transact(d.ctx, func(guarded tallysql.Tx, out *tallymq.Out) error {
				tx := tallysql.Unwrap(guarded)
				undo, err := tx.Prepare("ROLLBACK TO a")
				must(d.T, err)
				for _, step := range steps {
					switch step {
					case "undo":
						must(d.T, errorOf(undo.Exec()))
					case "send":
						rows, err := tx.Query(insert(name) + " RETURNING name")
						must(d.T, err)
						for rows.Next() {
							out.Publish(d.message("k", name))
						}
					default:
						must(d.T, errorOf(tx.Exec(step)))
					}
				}
				return nil
			})
		}
		wantError(d.T, run("inside", "SAVEPOINT a", "send", "ROLLBACK TO a"), tallymq.ErrTxUndone)
		wantError(d.T, run("nested", "SAVEPOINT a", "SAVEPOINT b", "send", "RELEASE SAVEPOINT b", "undo"), tallymq.ErrTxUndone)
		must(d.T, run("after", "SAVEPOINT a", "undo", "send"))
		must(d.T, run("before", "send", "SAVEPOINT a", "undo"))
		must(d.T, run("released", "SAVEPOINT a", "send", "RELEASE SAVEPOINT a"))
		equal(d.T, d.effects(), []string{"after", "before", "released"})
		equal(d.T, d.delivered(client), d.effects())
	})
}

// describe returns all that a program can learn from a result.
func describe(rows *sql.Rows, err error) (text string) {
	if err != nil {
		return err.Error()
	}
	for hasSet := true; hasSet; hasSet = rows.NextResultSet() {
		columns, _ := rows.ColumnTypes()
		values := make([]any, len(columns))
		targets := make([]any, len(columns))
		for i, column := range columns {
			text += fmt.Sprintln(*column)
			targets[i] = &values[i]
		}
		for rows.Next() {
			err := rows.Scan(targets...)
			text += fmt.Sprintf("%#v %v\n", values, err)
		}
	}
	return fmt.Sprint(text, rows.Err())
}

func TestUnwrappedTransactionReadsAndWritesLikePlainOne(t *testing.T) {
	forDrivers(t, append([]string{"pgdriver"}, unwrappedDrivers...), func(d *database) {
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(1)
		_, s := d.sqlStore(db, tallymq.Config{})
		var kept *sql.Tx
		must(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			kept = tallysql.Unwrap(tx)
			var group errgroup.Group
			for i := range 4 {
				group.Go(func() error { return errorOf(tallysql.Unwrap(tx).Exec(insert(fmt.Sprint(i)))) })
			}
			must(d.T, group.Wait())
			statement, err := kept.Prepare("SELECT name FROM effect")
			must(d.T, err)
			return errorOf(statement.Query()) // The rows stay open.
		}))
		wantError(d.T, errorOf(kept.Exec(insert("late"))), sql.ErrTxDone)
		equal(d.T, d.effects(), []string{"0", "1", "2", "3"})

		// A query that is invalid for a driver must fail alike.
		for query, args := range map[string][]any{
			"SELECT name, n, NULL, '', CAST(1.5 AS DECIMAL(5, 2)) FROM effect ORDER BY name": nil,

			"SELECT 1; SELECT 'a', 2":                         nil,
			"SELECT 1 / (2 - n) FROM generate_series(1, 3) n": nil,
			"SELECT ?, ?, ?":                                  {[]byte{}, nil, sql.NullInt64{Int64: 1, Valid: true}},
			"SELECT :b, :a":                                   {sql.Named("a", 1), sql.Named("b", 2)},
			"SELECT $1::timestamptz, $2::bytea":               {time.Unix(1, 0), []byte{0}},
			"SELECT $1::int[]":                                {[]int32{1, 2}},
		} {
			var results []string
			read := func(tx tallysql.Tx) error {
				results = append(results, describe(tallysql.Unwrap(tx).Query(query, args...)))
				return errExpected
			}
			wantError(d.T, plainSQL(db)(read), errExpected)
			wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error { return read(tx) }), errExpected)
			equal(d.T, results[1], results[0])
		}

		prepared, err := db.Prepare(insert("a"))
		must(d.T, err)
		wantText(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			return errorOf(tallysql.Unwrap(tx).Stmt(prepared).Exec())
		}), "tallysql.Stmt")
	})
}

func TestUnwrappedTransactionScansWhateverPoolScans(t *testing.T) {
	forDrivers(t, []string{"postgresql"}, func(d *database) {
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		const query = `SELECT 'raw', ARRAY['new', 'paid'], int4range(1, 5), NULL::int[], '{"a": 1}'::jsonb, '10.0.0.1'::inet, ` +
			"ARRAY[[1, 2], [3, 4]], NULL::text"
		scan := func(tx tallysql.Tx, last any) string {
			var row struct {
				Raw     sql.RawBytes
				Tags    []string
				Span    pgtype.Range[int32]
				None    []int
				Object  map[string]int
				Address netip.Addr
				Matrix  [][]int
			}
			rows, err := tx.QueryContext(d.ctx, query)
			must(d.T, err)
			defer rows.Close()
			rows.Next()
			err = rows.Scan(&row.Raw, &row.Tags, &row.Span, &row.None, &row.Object, &row.Address, &row.Matrix, last)
			return fmt.Sprintf("%#v %v", row, err)
		}
		wantText(d.T, scan(d.direct, new(sql.NullString)), "[]int{3, 4}}} <nil>")
		must(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			for _, last := range []any{new(sql.NullString), new(string)} { // NULL fits no string.
				equal(d.T, scan(tallysql.Unwrap(tx), last), scan(d.direct, last))
			}
			return nil
		}))
	})
}

func TestCommitThatWasPreparedOnPoolIsRefused(t *testing.T) {
	forDrivers(t, []string{"pq", "mysql"}, func(d *database) {
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		commit, err := d.direct.Prepare("COMMIT")
		must(d.T, err)
		wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			must(d.T, errorOf(tx.ExecContext(d.ctx, insert("early"))))
			return errorOf(tallysql.Stmt(d.ctx, tx, commit).Exec())
		}), tallymq.ErrTxControl)
		equal(d.T, d.effects(), nil)
	})
}

func TestPreparedStatementAfterRollbackBySQLite(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		const text = "INSERT OR ROLLBACK INTO effect VALUES (?, 0)"
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		onPool, err := d.direct.Prepare(text)
		must(d.T, err)
		for _, prepare := range []func(tallysql.Tx) (*sql.Stmt, error){
			func(tx tallysql.Tx) (*sql.Stmt, error) { return tallysql.Stmt(d.ctx, tx, onPool), nil },
			func(tx tallysql.Tx) (*sql.Stmt, error) { return tx.PrepareContext(d.ctx, text) },
			func(tx tallysql.Tx) (*sql.Stmt, error) {
				onTx, err := tx.PrepareContext(d.ctx, text)
				return tallysql.Stmt(d.ctx, tx, onTx), err
			},
		} {
			wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
				statement, err := prepare(tx)
				must(d.T, err)
				must(d.T, errorOf(statement.Exec("a")))
				statement.Exec("a")
				statement.Exec("b")
				return nil
			}), tallymq.ErrTxEnded)
			equal(d.T, d.effects(), nil)
		}
	})
}

func TestStatementOfAnotherDatabaseIsRefused(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		_, s := d.sqlStore(d.direct, tallymq.Config{})
		foreign, err := newDatabase(d.world, d.driver).direct.Prepare(insert("stray"))
		must(d.T, err)
		wantText(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			return errorOf(tallysql.Stmt(d.ctx, tx, foreign).Exec())
		}), "different database")
		equal(d.T, d.effects(), nil)
	})
}

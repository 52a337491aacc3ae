package tallypgx

import (
	"context"
	"errors"
	"reflect"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"tallymq.example/tallymq/internal/tables"
)

// guarded is the application's side of a pgx.Tx.
type guarded struct {
	pgx.Tx
	guard       *tables.Guard
	calls       *calls
	isSavepoint bool
	// position is what had been published when the savepoint was set.
	position tables.Position
}

// preparedField holds a connection's prepared statements by their names. No method returns them.
var preparedField, _ = reflect.TypeFor[pgx.Conn]().FieldByName("preparedStatements")

// textOf returns the SQL that pgx runs for an argument that may be the name of a prepared statement.
func (g *guarded) textOf(sql string) string {
	if g.calls.hasEnded() {
		return sql // The connection may serve another goroutine by now.
	}
	if preparedField.Type != reflect.TypeFor[map[string]*pgconn.StatementDescription]() {
		return sql // The application may use another version of pgx.
	}
	prepared := reflect.ValueOf(g.Tx.Conn()).Elem().FieldByIndex(preparedField.Index)
	statement := prepared.MapIndex(reflect.ValueOf(sql))
	if !statement.IsValid() {
		return sql
	}
	text := statement.Elem().FieldByName("SQL").String()
	if g.guard.MayUndoUnseenSavepoint(text) {
		return sql // The savepoint may be newer than all messages, so only the warning of Conn applies.
	}
	return text
}

// Conn only leads to a warning, because watching the connection would break correct programs. pgx's protocol trace is
// slow and replaces the application's own, and a statement at each publish fails on a busy connection.
func (g *guarded) Conn() *pgx.Conn {
	g.guard.NoteBypass()
	return g.Tx.Conn()
}

func (g *guarded) Begin(ctx context.Context) (pgx.Tx, error) {
	g.calls.enter()
	defer g.calls.leave()
	savepoint, err := g.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &guarded{Tx: savepoint, guard: g.guard, calls: g.calls, isSavepoint: true, position: g.guard.Savepoints.Position()}, nil
}

func (g *guarded) Commit(ctx context.Context) error {
	if !g.isSavepoint {
		return g.guard.Refuse()
	}
	g.calls.enter()
	defer g.calls.leave()
	return g.Tx.Commit(ctx)
}

func (g *guarded) Rollback(ctx context.Context) error {
	if !g.isSavepoint {
		return g.guard.Refuse()
	}
	g.calls.enter()
	defer g.calls.leave()
	err := g.Tx.Rollback(ctx)
	if !errors.Is(err, pgx.ErrTxClosed) {
		g.guard.Savepoints.NoteRollback(g.position)
	}
	return err
}

func (g *guarded) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	g.calls.enter()
	defer g.calls.leave()
	if err := g.guard.Admit(g.textOf(sql)); err != nil {
		return pgconn.CommandTag{}, err
	}
	tag, err := g.Tx.Exec(ctx, sql, args...)
	return tag, g.guard.NoteResult(ctx, err)
}

func (g *guarded) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	g.calls.enter()
	defer g.calls.leave()
	if !g.guard.MayControlSavepoints(sql) {
		if err := g.guard.Admit(sql); err != nil {
			return nil, err
		}
	}
	statement, err := g.Tx.Prepare(ctx, name, sql)
	return statement, g.guard.NoteResult(ctx, err)
}

func (g *guarded) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	g.calls.enter()
	defer g.calls.leave()
	rows, err := g.Tx.Query(g.guard.Context(ctx, g.textOf(sql)), sql, args...)
	return guardedRows{rows, g.guard, ctx}, g.guard.NoteResult(ctx, err)
}

func (g *guarded) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	g.calls.enter()
	defer g.calls.leave()
	row := g.Tx.QueryRow(g.guard.Context(ctx, g.textOf(sql)), sql, args...)
	return scanFunc(func(targets ...any) error { return g.guard.NoteResult(ctx, row.Scan(targets...)) })
}

func (g *guarded) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	g.calls.enter()
	defer g.calls.leave()
	for _, query := range batch.QueuedQueries {
		ctx = g.guard.Context(ctx, g.textOf(query.SQL))
	}
	return guardedBatch{g.Tx.SendBatch(ctx, batch), g.guard, ctx}
}

func (g *guarded) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	g.calls.enter()
	defer g.calls.leave()
	return g.Tx.CopyFrom(ctx, table, columns, rows)
}

// guardedBatch is the application's side of a batch's results.
type guardedBatch struct {
	pgx.BatchResults
	guard *tables.Guard
	ctx   context.Context
}

func (b guardedBatch) Close() error { return b.guard.NoteResult(b.ctx, b.BatchResults.Close()) }

// scanFunc is a pgx.Row.
type scanFunc func(...any) error

func (scan scanFunc) Scan(targets ...any) error { return scan(targets...) }

// guardedRows is the application's side of a result.
type guardedRows struct {
	pgx.Rows
	guard *tables.Guard
	ctx   context.Context
}

func (r guardedRows) Err() error { return r.guard.NoteResult(r.ctx, r.Rows.Err()) }

func (r guardedRows) Conn() *pgx.Conn {
	r.guard.NoteBypass()
	return r.Rows.Conn()
}

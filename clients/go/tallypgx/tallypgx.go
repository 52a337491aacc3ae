// Package tallypgx connects a TallyMQ client to a PostgreSQL database through a pgx pool.
package tallypgx

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/tables"
)

// Store runs transactions and handlers on a pgx pool.
//
// The pgx.Tx that it hands out refuses Commit, Rollback and the SQL statements of the same meaning, and the
// transaction then fails. Begin sets a savepoint as usual.
type Store = tallymq.Store[pgx.Tx]

// New returns the client's store. The pool must lead to the primary, and must stay open until the client is closed.
// A client has one store, because the checks of its service are answered from one database.
func New(client *tallymq.Client, pool *pgxpool.Pool) (*Store, error) {
	if pool == nil {
		return nil, errors.New("tallypgx: the pool is nil")
	}
	return tallymq.NewStore[pgx.Tx](client, driver{pool: pool})
}

type driver struct {
	pool       *pgxpool.Pool
	isOverflow bool
}

func (driver) Dialect() tables.Dialect { return tables.PostgreSQL }

func (d driver) PoolSize() int { return int(d.pool.Stat().MaxConns()) }

func (d driver) Overflow() (tables.Driver[pgx.Tx], func()) {
	return driver{pool: d.pool, isOverflow: true}, func() {}
}

func (d driver) BeginOwn(ctx context.Context) (tables.Transaction, error) {
	const begin = "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SET LOCAL lock_timeout = '1s'"
	tx, err := d.pool.BeginTx(ctx, pgx.TxOptions{BeginQuery: begin})
	return transaction{tx}, err
}

func (d driver) Begin(ctx context.Context, options sql.TxOptions, guard *tables.Guard) (tables.SharedTransaction, pgx.Tx, error) {
	begin := "BEGIN"
	if options.Isolation != sql.LevelDefault {
		begin += " ISOLATION LEVEL " + options.Isolation.String()
	}
	if options.ReadOnly {
		begin += " READ ONLY"
	}
	conn, err := d.pool.Acquire(ctx)
	if err != nil {
		return nil, nil, err
	}
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{BeginQuery: begin + "; " + tables.PostgreSQL.Mark()})
	if err != nil {
		conn.Release()
		return nil, nil, err
	}
	trace := &trace{conn: tx.Conn().PgConn(), guard: guard}
	inner := &shared{transaction: transaction{tx}, pooled: conn, trace: trace}
	if d.isOverflow {
		inner.leavePool()
	}
	return inner, &guarded{Tx: tx, guard: guard, trace: trace}, nil
}

func (driver) Adopt(tx pgx.Tx) (tables.Querier, error) {
	if _, isOurs := tx.(*guarded); isOurs || tx == nil {
		return nil, errors.New("it needs a transaction that the caller has begun")
	}
	return transaction{tx}, nil
}

// transaction is the library's side of a pgx.Tx.
type transaction struct {
	tx pgx.Tx
}

func (t transaction) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	tag, err := t.tx.Exec(ctx, sql, args...)
	return tag.RowsAffected(), err
}

func (t transaction) Query(ctx context.Context, sql string, args ...any) ([][]string, error) {
	rows, err := t.tx.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]string, error) {
		values, err := row.Values()
		columns := make([]string, len(values))
		for i, value := range values {
			if value != nil {
				columns[i] = fmt.Sprint(value)
			}
		}
		return columns, err
	})
}

func (t transaction) Commit(ctx context.Context) error { return t.tx.Commit(ctx) }

func (t transaction) Rollback(ctx context.Context) error {
	if err := t.tx.Rollback(ctx); !errors.Is(err, pgx.ErrTxClosed) {
		return err
	}
	return nil
}

// shared is the library's side of a transaction of the application.
type shared struct {
	transaction
	pooled   *pgxpool.Conn // nil once the connection has left the pool
	trace    *trace
	hasEnded bool
}

// leavePool lets the pool open another connection in place of this one.
func (s *shared) leavePool() {
	if s.pooled != nil {
		s.pooled.Hijack()
		s.pooled = nil
	}
}

// Reclaim has nothing to do, because a plain pgx.Tx fails with open rows too.
func (s *shared) Reclaim() {}

// Revoke takes the connection out of the pool and cuts it, since a pgx.Tx is not safe for concurrent use.
func (s *shared) Revoke() {
	s.leavePool()
	s.hasEnded = true
	conn := s.tx.Conn().PgConn()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.CancelRequest(ctx) // A running statement would keep its locks.
	_ = conn.Conn().Close()
}

func (s *shared) Commit(ctx context.Context) error {
	defer s.release()
	return s.transaction.Commit(ctx)
}

func (s *shared) Rollback(ctx context.Context) error {
	if s.hasEnded {
		return nil
	}
	defer s.release()
	if s.tx.Conn().PgConn().IsBusy() {
		_ = s.transaction.Rollback(ctx) // It closes a connection with open rows, which is no outage.
		return nil
	}
	return s.transaction.Rollback(ctx)
}

func (s *shared) release() {
	s.trace.stop()
	s.hasEnded = true
	if s.pooled != nil {
		s.pooled.Release()
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = s.tx.Conn().Close(ctx)
}

// guarded is the application's side of a pgx.Tx.
type guarded struct {
	pgx.Tx
	guard       *tables.Guard
	trace       *trace
	isSavepoint bool
	// messages is how many messages had been published when the savepoint was set.
	messages int
}

// traceIfNamed starts the trace if sql may name a prepared savepoint statement, which has no parameters.
func (g *guarded) traceIfNamed(sql string, args []any) {
	if len(args) == 0 && (!strings.ContainsFunc(sql, unicode.IsSpace) || g.trace.knows(sql)) {
		g.trace.start()
	}
}

func (g *guarded) Conn() *pgx.Conn {
	g.trace.start()
	return g.Tx.Conn()
}

func (g *guarded) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := g.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &guarded{Tx: savepoint, guard: g.guard, trace: g.trace, isSavepoint: true, messages: g.guard.Savepoints.NoteBegin()}, nil
}

func (g *guarded) Commit(ctx context.Context) error {
	if !g.isSavepoint {
		return g.guard.Refuse()
	}
	return g.Tx.Commit(ctx)
}

func (g *guarded) Rollback(ctx context.Context) error {
	if !g.isSavepoint {
		return g.guard.Refuse()
	}
	err := g.Tx.Rollback(ctx)
	if !errors.Is(err, pgx.ErrTxClosed) {
		g.guard.Savepoints.NoteRollback(g.messages)
	}
	return err
}

func (g *guarded) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	g.traceIfNamed(sql, args)
	if err := g.guard.Admit(ctx, sql); err != nil {
		return pgconn.CommandTag{}, err
	}
	return g.Tx.Exec(ctx, sql, args...)
}

func (g *guarded) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	if tables.PostgreSQL.SavepointStatements(sql) != nil {
		g.trace.start()
	} else if err := g.guard.Admit(ctx, sql); err != nil {
		return nil, err
	}
	return g.Tx.Prepare(ctx, name, sql)
}

func (g *guarded) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	g.traceIfNamed(sql, args)
	rows, err := g.Tx.Query(g.guard.Context(ctx, sql), sql, args...)
	return guardedRows{rows, g.trace}, err
}

func (g *guarded) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	g.traceIfNamed(sql, args)
	return g.Tx.QueryRow(g.guard.Context(ctx, sql), sql, args...)
}

func (g *guarded) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	for _, query := range batch.QueuedQueries {
		g.traceIfNamed(query.SQL, query.Arguments)
	}
	for _, query := range batch.QueuedQueries {
		ctx = g.guard.Context(ctx, query.SQL)
	}
	return g.Tx.SendBatch(ctx, batch)
}

// guardedRows is the application's side of a result.
type guardedRows struct {
	pgx.Rows
	trace *trace
}

func (r guardedRows) Conn() *pgx.Conn {
	r.trace.start()
	return r.Rows.Conn()
}

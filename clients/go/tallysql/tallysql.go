// Package tallysql connects a TallyMQ client to PostgreSQL, MySQL, MariaDB or SQLite through database/sql.
//
// It imports no driver. It is tested with github.com/jackc/pgx/v5/stdlib, github.com/lib/pq, bun's pgdriver,
// github.com/go-sql-driver/mysql and github.com/mattn/go-sqlite3.
package tallysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/tables"
)

// Dialect is a kind of database.
type Dialect string

// The dialects. MySQL includes MariaDB.
const (
	PostgreSQL = Dialect(tables.PostgreSQL)
	MySQL      = Dialect(tables.MySQL)
	SQLite     = Dialect(tables.SQLite)
)

// Tx is a transaction without Commit and Rollback, and *sql.Tx implements it. GORM, bun and code from sqlc take it as
// it is; for sqlx, see Unwrap. The Tx that a store hands out refuses SQL that would end it, and the transaction then
// fails.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// Store runs transactions and handlers on a *sql.DB.
type Store = tallymq.Store[Tx]

// New returns the client's store. The database must be the primary, and must stay open until the client is closed.
// A client has one store, because the checks of its service are answered from one database.
func New(client *tallymq.Client, db *sql.DB, dialect Dialect) (*Store, error) {
	if db == nil {
		return nil, errors.New("tallysql: the database is nil")
	}
	if dialect != PostgreSQL && dialect != MySQL && dialect != SQLite {
		return nil, fmt.Errorf("tallysql: the dialect is PostgreSQL, MySQL or SQLite, not %q", dialect)
	}
	return tallymq.NewStore[Tx](client, &driver{db: db, dialect: tables.Dialect(dialect), writer: make(chan struct{}, 1)})
}

// Stmt binds a statement that was prepared on the pool to tx, as the method StmtContext of a *sql.Tx does.
func Stmt(ctx context.Context, tx Tx, stmt *sql.Stmt) *sql.Stmt {
	g, isOurs := tx.(*guarded)
	if !isOurs {
		return Unwrap(tx).StmtContext(ctx, stmt)
	}
	if g.guard.Dialect == tables.SQLite && !g.hasForwarded(stmt) { // Each run needs keepOpen.
		return g.forward(context.WithValue(ctx, preparedKey{}, stmt), stmt)
	}
	return g.StmtContext(ctx, stmt)
}

// guarded is the application's side of a transaction.
type guarded struct {
	tx    *sql.Tx
	guard *tables.Guard
	// closeRows closes the latest result. A connection to a server cannot have an earlier result open.
	closeRows atomic.Pointer[func()]
	unwrap    func() *sql.Tx
	// forwarded is the set of statements that PrepareContext has made on unwrap, and that tx therefore cannot bind.
	forwarded sync.Map
	// revoked ends when the client no longer waits for the application's function.
	revoked context.Context
	revoke  context.CancelFunc
}

// revocable replaces a statement's context that can never end, such as context.Background(). SQLite is left out,
// because its driver would then start a goroutine for each row.
func (g *guarded) revocable(ctx context.Context) context.Context {
	if ctx.Done() != nil || g.guard.Dialect == tables.SQLite {
		return ctx
	}
	return withValues{Context: g.revoked, values: ctx}
}

// withValues is a context that also has the values of another.
type withValues struct {
	context.Context
	values context.Context
}

func (c withValues) Value(key any) any {
	if value := c.values.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key)
}

// GORM recognizes a transaction by the next three methods, and would otherwise run some statements on the pool.

func (g *guarded) Commit() error   { return g.guard.Refuse() }
func (g *guarded) Rollback() error { return g.guard.Refuse() }

func (g *guarded) StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	query := textOf(stmt)
	if g.guard.MayControlSavepoints(query) || g.hasForwarded(stmt) {
		return g.forward(ctx, stmt)
	}
	g.keepOpen()
	return g.tx.StmtContext(g.guard.Context(ctx, query), stmt)
}

// forward returns an equivalent statement whose every run the guard sees.
func (g *guarded) forward(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	if forwarded, err := g.unwrap().PrepareContext(ctx, textOf(stmt)); err == nil {
		return forwarded
	}
	return g.tx.StmtContext(ctx, stmt) // Only database/sql can build a statement that holds the error.
}

func (g *guarded) hasForwarded(stmt *sql.Stmt) bool {
	_, found := g.forwarded.Load(stmt)
	return found
}

// textOf returns the text of a statement, which has no method for that.
func textOf(stmt *sql.Stmt) string { return reflect.ValueOf(stmt).Elem().FieldByName("query").String() }

// keepOpen runs before each statement. After some errors SQLite rolls the transaction back, and would then commit
// each further statement by itself. BEGIN fails within a transaction. Otherwise it begins one that lacks the mark, and
// so will be rolled back. It costs no round trip.
func (g *guarded) keepOpen() {
	if g.guard.Dialect == tables.SQLite {
		_, _ = g.tx.Exec("BEGIN")
	}
}

func (g *guarded) admit(query string) error {
	g.keepOpen()
	return g.guard.Admit(query)
}

func (g *guarded) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if err := g.admit(query); err != nil {
		return nil, err
	}
	result, err := g.tx.ExecContext(g.revocable(ctx), query, args...)
	return result, g.guard.NoteResult(ctx, err)
}

// PrepareContext forwards only the statements whose runs the guard must see, because the pool's own transactions refuse
// to bind a forwarded one.
func (g *guarded) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	if g.guard.MayControlSavepoints(query) {
		return g.prepareWatched(ctx, query)
	}
	if err := g.admit(query); err != nil {
		return nil, err
	}
	prepare := g.tx.PrepareContext
	if g.guard.Dialect == tables.SQLite { // Each run needs keepOpen.
		prepare = g.prepareWatched
	}
	stmt, err := prepare(ctx, query)
	return stmt, g.guard.NoteResult(ctx, err)
}

// prepareWatched returns a statement whose every run the guard sees.
func (g *guarded) prepareWatched(ctx context.Context, query string) (*sql.Stmt, error) {
	// GORM keeps a statement for its own transactions, which take only those of the pool. It calls StmtContext for each run.
	if isCalledByGORMCache() {
		return g.tx.PrepareContext(ctx, query)
	}
	stmt, err := g.unwrap().PrepareContext(ctx, query)
	if err == nil {
		g.forwarded.Store(stmt, nil)
	}
	return stmt, err
}

// isCalledByGORMCache looks at the nearest callers of PrepareContext, since nothing in GORM's call identifies it.
func isCalledByGORMCache() bool {
	var callers [8]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(4, callers[:])])
	for {
		frame, hasMore := frames.Next()
		if strings.HasPrefix(frame.Function, "gorm.io/gorm.(*PreparedStmtTX)") {
			return true
		}
		if !hasMore {
			return false
		}
	}
}

func (g *guarded) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	if err := g.admit(query); err != nil {
		return nil, err
	}
	rows, err := g.tx.QueryContext(g.revocable(ctx), query, args...)
	return g.track(ctx, rows, err)
}

// track returns the result of a query, and keeps it as the latest.
func (g *guarded) track(ctx context.Context, rows *sql.Rows, err error) (*sql.Rows, error) {
	if err == nil {
		g.noteRows(func() {
			_ = rows.Close()
			_ = g.guard.NoteResult(ctx, rows.Err())
		})
	}
	return rows, g.guard.NoteResult(ctx, err)
}

func (g *guarded) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	g.keepOpen()
	row := g.tx.QueryRowContext(g.guard.Context(g.revocable(ctx), query), query, args...)
	if g.guard.NoteResult(ctx, row.Err()) == nil {
		g.noteRows(func() { _ = row.Scan() }) // Only Scan closes a Row.
	}
	return row
}

func (g *guarded) noteRows(closeRows func()) { g.closeRows.Store(&closeRows) }

// Package tallysql connects a TallyMQ client to PostgreSQL, MySQL, MariaDB or SQLite through database/sql.
//
// It imports no driver. It is tested with github.com/jackc/pgx/v5/stdlib, github.com/go-sql-driver/mysql and
// github.com/mattn/go-sqlite3.
package tallysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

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

// Tx is a transaction without Commit and Rollback. It has the methods that code from sqlc needs, and *sql.Tx
// implements it. The Tx that a store hands out also refuses SQL that would end it, and the transaction then fails.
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

// guarded is the application's side of a transaction.
type guarded struct {
	tx       *sql.Tx
	guard    *tables.Guard
	isSQLite bool
}

// keepOpen runs before each statement. After some errors SQLite rolls the transaction back, and would then commit
// each further statement by itself. BEGIN fails within a transaction. Otherwise it begins one that lacks the mark, and
// so will be rolled back. It costs no round trip.
func (g *guarded) keepOpen() {
	if g.isSQLite {
		_, _ = g.tx.Exec("BEGIN")
	}
}

func (g *guarded) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if err := g.guard.Admit(query); err != nil {
		return nil, err
	}
	g.keepOpen()
	return g.tx.ExecContext(ctx, query, args...)
}

func (g *guarded) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	if err := g.guard.Admit(query); err != nil {
		return nil, err
	}
	g.keepOpen()
	return g.tx.PrepareContext(ctx, query)
}

func (g *guarded) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	if err := g.guard.Admit(query); err != nil {
		return nil, err
	}
	g.keepOpen()
	return g.tx.QueryContext(ctx, query, args...)
}

func (g *guarded) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	g.keepOpen()
	return g.tx.QueryRowContext(g.guard.Context(ctx, query), query, args...)
}

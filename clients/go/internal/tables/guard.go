package tables

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
)

// ErrControl means that the application tried to end a transaction that the library owns.
var ErrControl = errors.New("tallymq: the function must not commit or roll back its transaction, so nothing was " +
	"committed; return nil to commit, or an error to roll back")

// ErrEnded means that a transaction was no longer usable when the application's function returned.
var ErrEnded = errors.New("tallymq: the function returned nil, but its transaction had failed or ended, so its " +
	"messages were not sent; return each SQL error, and run no statement that commits implicitly")

const space = `(?:\s|--[^\n]*\n|#[^\n]*\n|/\*.*?\*/)`

var (
	firstControl = regexp.MustCompile(`(?is)^(?:` + space + `|;)*(?:COMMIT|END|ABORT|ROLLBACK|BEGIN|` +
		`(?:START|PREPARE)` + space + `+TRANSACTION)\b`)
	harmless = regexp.MustCompile(`(?is)^(?:` + space + `|;)*(?:ROLLBACK(?:\s+WORK|\s+TRANSACTION)?\s+TO|` +
		`BEGIN\s+NOT\s+ATOMIC)\b`)
	// At the very end of the text, these words cannot be part of a string.
	lastControl = regexp.MustCompile(`(?i);\s*(?:COMMIT|ROLLBACK)[\s;]*$`)
	// MySQL commits before each of these statements, unless it concerns a temporary table or a prepared statement.
	implicitCommit = regexp.MustCompile(`(?is)^(?:` + space + `|;)*(?:CREATE|DROP|ALTER|RENAME|TRUNCATE|GRANT|REVOKE|LOCK|` +
		`CHECK|OPTIMIZE|REPAIR|FLUSH|ANALYZE\s+TABLE|SET\s+(?:SESSION\s+|@@(?:SESSION\.)?)?autocommit\s*=\s*(?:1|ON|TRUE))\b`)
	temporary = regexp.MustCompile(`(?is)^(?:` + space + `|;)*(?:CREATE(?:\s+OR\s+REPLACE)?|DROP)\s+(?:TEMPORARY|PREPARE)\b`)

	errImplicitCommit = fmt.Errorf("%w; on MySQL, statements such as CREATE, TRUNCATE and LOCK commit", ErrControl)
)

// Guard refuses the application's attempts to end a transaction. After one attempt the transaction cannot commit,
// because the application may have ignored the error. Whatever the guard does not recognize, Conn.Confirm detects.
type Guard struct {
	Dialect    Dialect
	Savepoints Savepoints

	refused atomic.Pointer[error]
}

// Refuse records an attempt to end the transaction, and returns the error for it.
func (g *Guard) Refuse() error {
	g.refused.Store(&ErrControl)
	return ErrControl
}

// Admit returns an error for a statement that would end the transaction.
func (g *Guard) Admit(sql string) error {
	if firstControl.MatchString(sql) && !harmless.MatchString(sql) ||
		strings.Contains(sql, ";") && lastControl.MatchString(sql) {
		return g.Refuse()
	}
	if g.Dialect == MySQL && implicitCommit.MatchString(sql) && !temporary.MatchString(sql) {
		g.refused.Store(&errImplicitCommit)
		return errImplicitCommit
	}
	g.Savepoints.noteSQL(sql)
	return nil
}

// Context is like Admit, for calls whose result only the driver can build. For a refused statement it returns a
// cancelled context, with which the driver sends nothing.
func (g *Guard) Context(ctx context.Context, sql string) context.Context {
	if err := g.Admit(sql); err != nil {
		cancelled, cancel := context.WithCancelCause(ctx)
		cancel(err)
		return cancelled
	}
	return ctx
}

// Err returns ErrControl if anything was refused, and ErrUndone if a rollback has passed a message.
func (g *Guard) Err() error {
	if err := g.refused.Load(); err != nil {
		return *err
	}
	return g.Savepoints.Err()
}

// Mark returns the statement with which a driver marks a transaction of the application, right after BEGIN. On
// PostgreSQL it is no savepoint, which would cost a subtransaction and rule out SET TRANSACTION.
func (d Dialect) Mark() string {
	if d == PostgreSQL {
		return "SET LOCAL tallymq.open = '1'"
	}
	return "SAVEPOINT tallymq_open"
}

// Confirm fails unless the transaction still has its mark, so that COMMIT will keep all of its work. It returns the
// Key of the transaction's database, or "" on SQLite or unless wantsKey is set.
func (c Conn) Confirm(ctx context.Context, wantsKey bool) (string, error) {
	if c.Dialect == PostgreSQL {
		key := "''"
		if wantsKey {
			key = postgresKey
		}
		row, err := c.row(ctx, "SELECT current_setting('tallymq.open', true), "+key)
		switch {
		case hasCode(err, "25P02"):
			return "", fmt.Errorf("%w: %w", ErrEnded, err)
		case err != nil:
			return "", err
		case row[0] != "1":
			return "", ErrEnded
		}
		return row[1], nil
	}
	err := c.run(ctx, "RELEASE SAVEPOINT tallymq_open")
	if hasCode(err, "1305") || hasText(err, "no such savepoint") {
		return "", ErrEnded
	}
	if err != nil || !wantsKey || c.Dialect == SQLite {
		return "", err
	}
	row, err := c.row(ctx, "SELECT "+mysqlKey)
	if err != nil {
		return "", err
	}
	return row[0], nil
}

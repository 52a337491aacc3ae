package tables

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// ErrControl means that the application tried to end a transaction that the library owns.
var ErrControl = errors.New("tallymq: the function must not commit or roll back its transaction, so nothing was " +
	"committed; return nil to commit, or an error to roll back")

// ErrEnded means that a transaction was no longer usable when the application's function returned.
var ErrEnded = errors.New("tallymq: the transaction had failed or ended before its function returned, so its " +
	"messages were not sent; return each SQL error, and run no statement that commits implicitly")

// ErrNotOwn means that Enqueue has got something other than a transaction of the application's own.
var ErrNotOwn = errors.New("tallymq: Enqueue needs a transaction that the caller has begun, such as a *sql.Tx or a " +
	"pgx.Tx, so nothing was enqueued; in Transact and in handlers, use out.Publish")

var errImplicitCommit = fmt.Errorf("%w; on MySQL, statements such as CREATE, TRUNCATE and LOCK commit", ErrControl)

// These match the first tokens of a statement, in upper case and each followed by a space.
var (
	savepointControl = regexp.MustCompile(`^(SAVEPOINT|RELEASE|ROLLBACK( WORK| TRANSACTION)? TO) `)
	ending           = regexp.MustCompile(`^(COMMIT|ROLLBACK|ABORT|PREPARE TRANSACTION) `)
	// After a semicolon, these words may belong to the body of a trigger or routine.
	bracket = regexp.MustCompile(`^(BEGIN|END|START TRANSACTION) `)
	// MySQL commits before each of these statements.
	implicitCommit = regexp.MustCompile(`^(CREATE|DROP|ALTER|RENAME|TRUNCATE|GRANT|REVOKE|LOCK|CHECK|OPTIMIZE|REPAIR|` +
		`FLUSH|ANALYZE TABLE|SET (SESSION |@ @ (SESSION \. )?)?AUTOCOMMIT = (1|ON|TRUE)) `)
	// These statements of MySQL can hide others. END and UNTIL close a compound statement.
	opaque        = regexp.MustCompile(`^(CALL|EXECUTE|SET STATEMENT|END|UNTIL) `)
	harmless      = regexp.MustCompile(`^(BEGIN NOT ATOMIC|(CREATE( OR REPLACE)?|DROP) (TEMPORARY|PREPARE)) `)
	setsIsolation = regexp.MustCompile(`^SET (LOCAL |SESSION )?TRANSACTION(_| .*)ISOLATION `)
)

func wordsOf(head []string) string { return strings.ToUpper(strings.Join(head, " ")) + " " }

var isolationLevels = []sql.IsolationLevel{
	sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable,
}

// CheckIsolation returns an error unless a level is the default or one of standard SQL.
func CheckIsolation(level sql.IsolationLevel) error {
	if level != sql.LevelDefault && !slices.Contains(isolationLevels, level) {
		return fmt.Errorf("tallymq: the isolation level is one of %q, not %q", isolationLevels, level)
	}
	return nil
}

// Guard watches the application's statements, and refuses attempts to end the transaction. After one attempt the
// transaction cannot commit, because the application may have ignored the error. Whatever the guard does not see or
// recognize, Confirm detects.
type Guard struct {
	Dialect    Dialect
	Savepoints Savepoints
	// IsMarkedByInsert tells a driver that the first statement is a Record with a fencing token. On PostgreSQL that
	// leaves the mark, so the driver need not spend a round trip on it.
	IsMarkedByInsert bool
	// HasChangedDatabase is set by MySQL's USE, until the driver has changed back.
	HasChangedDatabase atomic.Bool

	mu      sync.Mutex
	refusal error
	// hasTimedOut is set once a statement has failed after its deadline.
	hasTimedOut bool
	// isolation is the level that a statement has asked for.
	isolation sql.IsolationLevel
	// isReset is set after RESET ALL, which removes PostgreSQL's mark.
	isReset bool
	// bypasses are the lines of the application that have taken the underlying connection.
	bypasses []string
	// lateLog is set from the return of the application's function until a late statement has been logged.
	lateLog *slog.Logger
}

// Close records that the application's function has returned. The next statement is logged, because it comes from a
// goroutine whose error nobody may see.
func (g *Guard) Close(log *slog.Logger) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lateLog = log
}

// NoteBypass is called by a method that hands out the underlying connection. It records that method's caller.
func (g *Guard) NoteBypass() {
	_, file, line, _ := runtime.Caller(2)
	caller := fmt.Sprint(file, ":", line)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Contains(g.bypasses, caller) {
		g.bypasses = append(g.bypasses, caller)
	}
}

// Bypasses returns the lines that may have run statements which the guard has not seen.
func (g *Guard) Bypasses() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.bypasses
}

// MayUndoUnseenSavepoint reports whether a statement rolls back to a savepoint that only a bypass can have set.
func (g *Guard) MayUndoUnseenSavepoint(statement string) bool {
	return len(g.Bypasses()) > 0 && slices.ContainsFunc(g.Dialect.heads(statement), func(head []string) bool {
		isRollback := strings.EqualFold(head[0], "ROLLBACK") && savepointControl.MatchString(wordsOf(head))
		return isRollback && !g.Savepoints.isOpen(g.Dialect.name(head[len(head)-1]))
	})
}

// Refuse records an attempt to end the transaction, and returns the error for it.
func (g *Guard) Refuse() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refusal = ErrControl
	return g.refusal
}

// Admit returns an error for SQL that would end the transaction.
func (g *Guard) Admit(script string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lateLog != nil {
		g.lateLog.Error("tallymq: a statement has used a transaction after its function had returned, so its work " +
			"may be lost; wait for each goroutine that uses tx")
		g.lateLog = nil
	}
	heads := g.Dialect.heads(script)
	isAmbiguous := len(heads) > 1 && g.Dialect.mayBeOneStatement(script)
	isFlat := !slices.ContainsFunc(heads, g.Dialect.suggestsBody)
	for i, head := range heads {
		words := wordsOf(head)
		if g.Dialect == MySQL && opaque.MatchString(words) {
			g.Savepoints.noteOpaqueStatement()
		}
		if g.Dialect == MySQL && strings.HasPrefix(words, "USE ") {
			g.HasChangedDatabase.Store(true)
		}
		// MySQL's compound statements have branches that may never run.
		isCertain := g.Dialect != MySQL || isFlat || i == 0 || i == len(heads)-1
		// Only MySQL commits at a BEGIN.
		isBracket := i == 0 || isFlat && (g.Dialect == MySQL || strings.HasPrefix(words, "END "))
		switch {
		case harmless.MatchString(words):
		case savepointControl.MatchString(words):
			g.Savepoints.noteStatement(strings.ToUpper(head[0]), g.Dialect.name(head[len(head)-1]))
		case isAmbiguous && i > 0: // These words may be inside a literal.
		case isCertain && ending.MatchString(words), isBracket && bracket.MatchString(words):
			g.refusal = ErrControl
			return g.refusal
		case isCertain && g.Dialect == MySQL && implicitCommit.MatchString(words):
			g.refusal = errImplicitCommit
			return g.refusal
		case g.Dialect == PostgreSQL:
			g.noteSetting(words)
		}
	}
	return nil
}

// MayControlSavepoints reports whether a script has or may hide a SAVEPOINT, RELEASE or ROLLBACK TO. If it is prepared,
// the driver must pass each run to Admit.
func (g *Guard) MayControlSavepoints(script string) bool {
	return slices.ContainsFunc(g.Dialect.heads(script), func(head []string) bool {
		words := wordsOf(head)
		return savepointControl.MatchString(words) || g.Dialect == MySQL && opaque.MatchString(words)
	})
}

// suggestsBody reports whether a statement shows that its script may have a body with semicolons, as a trigger does.
func (d Dialect) suggestsBody(head []string) bool {
	verb := strings.ToUpper(head[0])
	if d == MySQL {
		return verb == "END" || verb == "UNTIL"
	}
	return verb == "CREATE" || verb == "EXPLAIN"
}

func (g *Guard) noteSetting(words string) {
	g.isReset = g.isReset || words == "RESET ALL "
	if setsIsolation.MatchString(words) {
		for _, level := range isolationLevels {
			if strings.Contains(words, strings.ToUpper(level.String())) {
				g.isolation = level
			}
		}
	}
}

// IsPastDeadline reports whether the deadline of ctx has passed. A driver's socket can time out before ctx.Err is set.
func IsPastDeadline(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return hasDeadline && !time.Now().Before(deadline)
}

// NoteResult records and returns the error of a statement that ran with ctx.
func (g *Guard) NoteResult(ctx context.Context, err error) error {
	if err != nil && IsPastDeadline(ctx) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.hasTimedOut = true
	}
	return err
}

// ExplainsLoss reports whether a function that has failed has itself made the rollback fail. Above all, drivers close
// the connection of a statement whose context ends. The function may have kept only the text of that error, or nothing.
func (g *Guard) ExplainsLoss(failure error) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, cause := range []error{context.DeadlineExceeded, context.Canceled, os.ErrDeadlineExceeded, ErrEnded} {
		if errors.Is(failure, cause) || hasText(failure, cause.Error()) {
			return true
		}
	}
	return g.hasTimedOut || hasCode(failure, "57014", "25P03", "25P04")
}

// RefusedIsolation returns the isolation level that a function has asked for, if it has failed for asking too late.
func (g *Guard) RefusedIsolation(failure error) (sql.IsolationLevel, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	isTooLate := hasCode(failure, "25001", "25P02") || hasText(failure, "SET TRANSACTION ISOLATION LEVEL")
	return g.isolation, isTooLate && g.isolation != sql.LevelDefault
}

// Context is like Admit, for calls whose result only the driver can build. For a refused statement it returns a
// cancelled context, with which the driver sends nothing.
func (g *Guard) Context(ctx context.Context, script string) context.Context {
	if err := g.Admit(script); err != nil {
		cancelled, cancel := context.WithCancelCause(ctx)
		cancel(err)
		return cancelled
	}
	return ctx
}

// Err returns ErrControl if anything was refused, and ErrUndone if a rollback has passed a message.
func (g *Guard) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return cmp.Or(g.refusal, g.Savepoints.Err())
}

// postgresMarkCall has the effect of Mark, as a part of a query.
const postgresMarkCall = "set_config('tallymq.open', '1', true)"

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
func (g *Guard) Confirm(ctx context.Context, c Conn, wantsKey bool) (string, error) {
	g.mu.Lock()
	isReset := g.isReset
	g.mu.Unlock()
	if isReset {
		_ = c.run(ctx, c.Dialect.Mark()) // It has no effect in a transaction that has failed or ended.
	}
	key, err := c.readMark(ctx, wantsKey)
	return key, explainUnusable(ctx, err)
}

// explainUnusable names the likely causes if the client's first statement after the application's code has failed.
func explainUnusable(ctx context.Context, err error) error {
	if err == nil || errors.Is(err, ErrEnded) || ctx.Err() != nil {
		return err
	}
	return fmt.Errorf("tallymq: nothing was committed, because the connection is broken or has rows that were not closed: %w", err)
}

func (c Conn) readMark(ctx context.Context, wantsKey bool) (string, error) {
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

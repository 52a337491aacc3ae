package tables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The database keeps the locks of a client whose machine is gone until it notices that, which can take hours. So a
// handler's transaction waits only briefly for a row of the client's tables. The handler's own statements keep the
// session's lock timeout, and so does a session whose timeout is stricter.

// ErrBlocked means that another session has held a row of the client's tables for longer than the Bound.
var ErrBlocked = errors.New("another database session holds a row of TallyMQ's tables that the message needs")

// The waits of a Bound. MySQL counts in whole seconds, so ShortWait is no wait on MariaDB, and 1 s on MySQL 8.
// There, Record first tests its rows without a wait.
const (
	LongWait  = 2 * time.Second
	ShortWait = 10 * time.Millisecond
)

// Bound limits the wait for a row of the client's tables. The zero value sets no limit.
type Bound struct {
	Wait time.Duration
	// SetsSession spends two round trips on the limit, for a server without SET STATEMENT; see HasSetStatement.
	SetsSession bool
}

// postgresRestore undoes postgresBound. It must be evaluated after the last wait, as in the result of an aggregate.
const postgresRestore = "set_config('lock_timeout', current_setting('tallymq.lock_timeout'), true)"

// postgresBound returns an expression that saves and lowers lock_timeout. PostgreSQL reads that setting when a wait
// begins, so it applies to the rest of the same statement. As a subquery, it runs only once.
func (b Bound) postgresBound() string {
	const saved = "COALESCE(NULLIF(current_setting('tallymq.lock_timeout', true), ''), " +
		"set_config('tallymq.lock_timeout', current_setting('lock_timeout'), true))"
	return fmt.Sprintf("(SELECT set_config('lock_timeout', CASE WHEN CAST(%s AS interval) BETWEEN '1ms' AND '%[2]dms' "+
		"THEN current_setting('tallymq.lock_timeout') ELSE '%[2]dms' END, true))", saved, b.Wait.Milliseconds())
}

func (c Conn) isBound(dialect Dialect) bool { return c.Dialect == dialect && c.Bound.Wait > 0 }

// unbound returns a Conn for statements that cannot wait for another session.
func (c Conn) unbound() Conn { return Conn{Dialect: c.Dialect, Querier: c.Querier} }

// boundValue returns the text of a parameter of an SQL type. On PostgreSQL, computing that value sets the limit.
func (c Conn) boundValue(sqlType string) string {
	if !c.isBound(PostgreSQL) {
		return "?"
	}
	return "CASE WHEN " + c.Bound.postgresBound() + " IS NOT NULL THEN CAST(? AS " + sqlType + ") END"
}

// boundPrefix returns the text that limits one statement on MariaDB. To MySQL it is a comment.
func (c Conn) boundPrefix() string {
	if !c.isBound(MySQL) {
		return ""
	}
	return fmt.Sprintf("/*M! SET STATEMENT innodb_lock_wait_timeout = LEAST(@@innodb_lock_wait_timeout, %d) FOR */ ",
		c.Bound.Wait/time.Second)
}

// change runs a write that has a boundValue, and returns its count of rows. On PostgreSQL, the same statement restores
// the limit, and evaluates the further columns.
func (c Conn) change(ctx context.Context, write Statement, columns string) (int64, error) {
	if !c.isBound(PostgreSQL) {
		return c.exec(ctx, c.boundPrefix()+write.SQL, write.Args...)
	}
	row, err := c.row(ctx, "WITH changed AS ("+write.SQL+" RETURNING 1) SELECT count(*), "+postgresRestore+columns+
		" FROM changed", write.Args...)
	if err != nil {
		return 0, err
	}
	return number(row[0]), nil
}

// Bounded calls work, which runs only the client's statements. It returns ErrBlocked if one has waited too long.
func (c Conn) Bounded(ctx context.Context, work func() error) (err error) {
	if c.Bound.SetsSession {
		if err := c.run(ctx, "SET @tallymq_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = "+
			"CAST(LEAST(@@innodb_lock_wait_timeout, ?) AS UNSIGNED)", max(int64(c.Bound.Wait/time.Second), 1)); err != nil {
			return err
		}
		defer func() {
			// A rollback does not undo SET. If this fails, the driver closes the connection.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
			defer cancel()
			if restoreErr := c.run(ctx, "SET innodb_lock_wait_timeout = @tallymq_wait"); err == nil {
				err = restoreErr
			}
		}()
	}
	return explainWait(ctx, work())
}

// probe returns ErrBlocked at once if another session holds a row of one of these queries, which end in NOWAIT.
//
// It must precede the transaction's first use of a table. A query for a missing row locks the gap, where other workers
// insert, and only then does the rollback to a savepoint free InnoDB's locks.
func (c Conn) probe(ctx context.Context, queries []Statement) error {
	if err := c.run(ctx, "SAVEPOINT tallymq_probe"); err != nil {
		return err
	}
	for _, query := range queries {
		if _, err := c.query(ctx, query.SQL, query.Args...); err != nil {
			return explainWait(ctx, err)
		}
	}
	return c.run(ctx, "ROLLBACK TO SAVEPOINT tallymq_probe")
}

// explainWait adds ErrBlocked to the error of a statement that has waited too long.
func explainWait(ctx context.Context, err error) error {
	// 57014 and 1969 are from a timeout for whole statements that is stricter than the limit.
	if ctx.Err() == nil && hasCode(err, "55P03", "57014", "1205", "1969", "3572") {
		return fmt.Errorf("%w: %w", ErrBlocked, err)
	}
	return err
}

// HasSetStatement reports whether a server of the MySQL dialect takes a setting for one statement, as MariaDB does.
func (c Conn) HasSetStatement(ctx context.Context) (bool, error) {
	values, err := c.column(ctx, "SELECT 0 /*M! + 1 */")
	return slices.Contains(values, "1"), err
}

// Blockers returns the ids of the sessions that hold rows of the client's tables for which another waits right now.
// Sessions that only wait in the same line are left out.
func (c Conn) Blockers(ctx context.Context, hasSetStatement bool) ([]int64, error) {
	const tables = "'tallymq_(inbox|turn|barrier)'"
	query := "SELECT DISTINCT blocker FROM pg_stat_activity, unnest(pg_blocking_pids(pid)) AS blocker " +
		"WHERE datname = current_database() AND wait_event_type = 'Lock' AND query ~ " + tables +
		" AND blocker <> 0 AND cardinality(pg_blocking_pids(blocker)) = 0"
	if c.Dialect == MySQL {
		waits := "performance_schema.data_lock_waits"
		id := "engine_transaction_id"
		if hasSetStatement {
			waits = "information_schema.innodb_lock_waits"
			id = "trx_id"
		}
		query = "SELECT DISTINCT b.trx_mysql_thread_id FROM " + waits + " w " +
			"JOIN information_schema.innodb_trx r ON r.trx_id = w.requesting_" + id +
			" JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_" + id +
			" JOIN information_schema.processlist p ON p.id = r.trx_mysql_thread_id " +
			"WHERE p.db = DATABASE() AND b.trx_state <> 'LOCK WAIT' AND r.trx_query REGEXP " + tables
	}
	columns, err := c.column(ctx, query)
	ids := make([]int64, len(columns))
	for i, column := range columns {
		ids[i] = number(column)
	}
	return ids, err
}

// EndSession returns the statement with which an administrator ends a session.
func (d Dialect) EndSession(id int64) string {
	if d == MySQL {
		return fmt.Sprintf("KILL %d", id)
	}
	return fmt.Sprintf("SELECT pg_terminate_backend(%d)", id)
}

// FindSession says how an administrator finds and ends a session that holds locks.
func (d Dialect) FindSession() string {
	if d == MySQL {
		return "SELECT trx_mysql_thread_id, trx_started FROM information_schema.innodb_trx ORDER BY trx_started, " +
			"and ends it with KILL ID"
	}
	return "SELECT pid, client_addr, state, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL " +
		"ORDER BY xact_start, and ends it with SELECT pg_terminate_backend(PID)"
}

package tables

import (
	"errors"
	"testing"
)

func TestGuardReadsEachDialect(t *testing.T) {
	for _, test := range []struct {
		dialect Dialect
		sql     string
		want    error
	}{
		{PostgreSQL, "/* a /* b */ c */ commit", ErrControl},
		{PostgreSQL, `SELECT '\'; COMMIT; SELECT 1`, ErrControl},
		{PostgreSQL, "SELECT $1, a$b$ # 2; ROLLBACK -- done", ErrControl},
		{PostgreSQL, `SELECT E'\'; COMMIT; ', $a$ $$; COMMIT; $a$`, nil},
		{PostgreSQL, "ROLLBACK /* back */ TO older", ErrUndone},
		{PostgreSQL, `SAVEPOINT "Older"; ROLLBACK TO older`, ErrUndone},
		{PostgreSQL, `SAVEPOINT "older"; ROLLBACK TO OLDER; ROLLBACK TO older`, nil},
		{PostgreSQL, "SAVEPOINT older; RELEASE older; ROLLBACK TO older", ErrUndone},
		{PostgreSQL, "SELECT '; SAVEPOINT older'; ROLLBACK TO older", ErrUndone},
		{PostgreSQL, "SELECT 1; END", ErrControl},
		{PostgreSQL, "SELECT 1; BEGIN", nil},
		{PostgreSQL, "CREATE PROCEDURE p() BEGIN ATOMIC SELECT 1; END", nil},
		{MySQL, "DO 1; START TRANSACTION", ErrControl},
		{MySQL, "DO 1; TRUNCATE a; DO 2", ErrControl},
		{MySQL, "REPEAT DO 1; BEGIN END; UNTIL 1 END REPEAT", errMayBeUndone},
		{MySQL, `SELECT 'C:\', 'full; check disk #2'`, nil},
		{MySQL, `SELECT 'it\'s'; COMMIT`, ErrControl},
		{MySQL, `SELECT 'it\'s'; ROLLBACK TO older; SELECT 'it\'s'`, ErrUndone},
		{MySQL, "SELECT 1--1; COMMIT", ErrControl},
		{MySQL, "# note\nSET @@session.autocommit=1", ErrControl},
		{MySQL, "BEGIN NOT ATOMIC IF 0 THEN DO 1; ROLLBACK; END IF; END", errMayBeUndone},
		{SQLite, "/* a /* b */ END", ErrControl},
		{SQLite, "SELECT 1 AS [; COMMIT ]", nil},
	} {
		guard := Guard{Dialect: test.dialect}
		_ = guard.Admit("SAVEPOINT older")
		guard.Savepoints.NoteMessage()
		_ = guard.Admit(test.sql)
		if err := guard.Err(); !errors.Is(err, test.want) {
			t.Errorf("%s, %q: got %v, want %v", test.dialect, test.sql, err, test.want)
		}
		for end := range len(test.sql) {
			test.dialect.heads(test.sql[:end]) // Unfinished literals and comments must not make it panic.
		}
	}
}

func TestGuardRefusesMySQLThatCanHideRollback(t *testing.T) {
	for script, want := range map[string]bool{
		"IF 1 THEN ROLLBACK TO a; END IF":                   true,
		"BEGIN NOT ATOMIC ROLLBACK TO a; END":               true,
		"REPEAT CALL p(); UNTIL 1 END REPEAT":               true,
		"SET STATEMENT max_statement_time = 9 FOR CALL p()": true,
		`DO 'it\'s'; CALL p('it\'s')`:                       true,
		"SELECT CASE WHEN 1 THEN 'CALL' END":                false,
	} {
		guard := Guard{Dialect: MySQL}
		_ = guard.Admit("SAVEPOINT a")
		guard.Savepoints.NoteMessage()
		if err := guard.Admit(script); err != nil || errors.Is(guard.Err(), ErrUndone) != want {
			t.Errorf("%q: got %v and %v, want a refusal: %v", script, err, guard.Err(), want)
		}
	}
}

func TestGuardAdmitsProceduresAndMessagesWithoutSavepoint(t *testing.T) {
	guard := Guard{Dialect: MySQL}
	for range 3 {
		_ = guard.Admit("CALL debit(?)")
		guard.Savepoints.NoteMessage()
	}
	if err := guard.Err(); err != nil {
		t.Errorf("a loop without a savepoint is refused: %v", err)
	}
	_ = guard.Admit("ROLLBACK TO set_by_procedure")
	if !errors.Is(guard.Err(), ErrUndone) {
		t.Error("a rollback to a procedure's savepoint is not refused")
	}
}

func TestOnlyRollbackToOlderSavepointUndoesFailure(t *testing.T) {
	failure := errors.New("a publish has failed")
	for script, want := range map[string]error{
		"ROLLBACK TO older":                  nil,
		"RELEASE older":                      failure,
		"SAVEPOINT newer; ROLLBACK TO newer": failure,
		"ROLLBACK TO unseen":                 failure,
	} {
		guard := Guard{Dialect: PostgreSQL}
		_ = guard.Admit("SAVEPOINT older")
		_ = guard.Savepoints.NoteFailure(failure)
		_ = guard.Admit(script)
		if got := guard.Savepoints.Failure(); got != want {
			t.Errorf("%q: got %v, want %v", script, got, want)
		}
	}
}

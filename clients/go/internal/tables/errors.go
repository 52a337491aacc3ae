package tables

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The drivers are not imported, so their errors are recognized by a method or by their text.
var mysqlNumber = regexp.MustCompile(`(?:^|: )Error (\d{4})(?: \(\w{5}\))?: `)

// code returns PostgreSQL's SQLSTATE or MySQL's error number, or "".
func code(err error) string {
	var state interface{ SQLState() string }
	if errors.As(err, &state) {
		return state.SQLState()
	}
	var fields interface{ Field(byte) string } // bun's pgdriver
	if errors.As(err, &fields) {
		return fields.Field('C')
	}
	if err != nil {
		if found := mysqlNumber.FindStringSubmatch(err.Error()); found != nil {
			return found[1]
		}
	}
	return ""
}

func hasCode(err error, codes ...string) bool {
	return slices.Contains(codes, code(err))
}

func hasText(err error, text string) bool {
	return err != nil && strings.Contains(err.Error(), text)
}

// IsBusy reports whether another connection has locked an SQLite database.
func IsBusy(err error) bool {
	return hasText(err, "database is locked") || hasText(err, "database table is locked")
}

// IsConflict reports whether a concurrent transaction made this one fail, so that running it again may succeed.
func IsConflict(err error) bool {
	return hasCode(err, "40001", "40P01", "1020", "1213") || IsBusy(err)
}

// IsMissingTable reports whether a statement failed because a table does not exist.
func IsMissingTable(err error) bool {
	return hasCode(err, "42P01", "1146") || hasText(err, "no such table")
}

// IsForbidden reports whether a statement failed for lack of a right.
func IsForbidden(err error) bool {
	return hasCode(err, "42501", "1142", "1143")
}

// IsTooManyConnections reports whether the database has refused a connection because of a limit.
func IsTooManyConnections(err error) bool {
	return hasCode(err, "53300", "1040", "1203", "1226")
}

// IsReadOnly reports whether a statement failed because its server, session or transaction is read-only.
func IsReadOnly(err error) bool {
	return errors.Is(err, ErrReadOnly) || hasCode(err, "25006", "1290", "1792", "1836")
}

// ErrReadOnly means that a MySQL server is a replica, or a primary that has been demoted.
var ErrReadOnly = errors.New("the server has read_only on; the database must be the primary")

// IsForeignStatement reports whether a *sql.Tx has refused a statement that was prepared on another *sql.DB.
func IsForeignStatement(err error) bool {
	return hasText(err, "statement from different database used")
}

// RefusedSetting names the setting for which the database has refused a connection, or returns "".
func RefusedSetting(err error) string {
	switch {
	case hasCode(err, "28000", "28P01", "1045", "1130", "1698"):
		return "user or password"
	case hasCode(err, "3D000", "1044", "1046", "1049") || hasText(err, "unable to open database file"):
		return "database name"
	}
	return ""
}

// ErrDialect means that the database is of another kind than the application has stated.
var ErrDialect = errors.New("tallymq: the dialect is wrong")

// Explain adds ErrDialect to the error of one of the client's statements, if another kind of database has returned it.
func (d Dialect) Explain(err error) error {
	found := d
	switch {
	case len(code(err)) == 5:
		found = PostgreSQL
	case len(code(err)) == 4:
		found = MySQL
	case hasText(err, `": syntax error`):
		found = SQLite
	}
	if found == d {
		return err
	}
	return fmt.Errorf("%w: the store was made for %s, but the database is %s: %w", ErrDialect, d, found, err)
}

// RulesOutCommit reports whether COMMIT certainly had no effect when it returned this error.
func (d Dialect) RulesOutCommit(err error) bool {
	switch d {
	case PostgreSQL:
		state := code(err)
		return strings.HasPrefix(state, "23") || strings.HasPrefix(state, "40") && state != "40003"
	case MySQL:
		return hasCode(err, "1062", "1205", "1213")
	}
	return IsBusy(err) || hasText(err, "constraint failed")
}

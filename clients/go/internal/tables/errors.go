package tables

import (
	"errors"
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

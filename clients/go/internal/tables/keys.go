package tables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Only a table's primary key makes a second insert of a row fail. An administrator who partitions a table by time must
// add the time to that key, and the table then takes each row again.

// ErrKey means that a table lacks the primary key that it was created with.
var ErrKey = errors.New("tallymq: a table lacks its primary key, and so cannot recognize a repeat")

// keys has the columns of each table's primary key.
var keys = map[string][]string{
	"tallymq_barrier": {"step_id"},
	"tallymq_inbox":   {"consumer_group", "message_id"},
	"tallymq_pruned":  {"consumer_group", "topic", "queue"},
	"tallymq_pruner":  {"consumer_group", "topic"},
	"tallymq_relay":   {"producer_group"},
	"tallymq_turn":    {"consumer_group", "topic", "turn"},
	"tallymq_txn":     {"txn_id"},
}

// insertOrIgnore returns an INSERT that skips the rows whose keys exist. It names the key, so that a table with another
// key refuses the statement. MySQL has no such clause; see RequireKey.
func (c Conn) insertOrIgnore(table, columnsAndValues string) string {
	into := "INTO " + table + " " + columnsAndValues
	if c.Dialect == MySQL {
		return "INSERT IGNORE " + into
	}
	return "INSERT " + into + " ON CONFLICT (" + strings.Join(keys[table], ", ") + ") DO NOTHING"
}

// IsKeyMissing reports whether a table has refused a statement because it lacks the key that the statement names.
func IsKeyMissing(err error) bool {
	return hasCode(err, "42P10") || hasText(err, "ON CONFLICT clause does not match")
}

// RequireKey returns ErrKey if a table of MySQL has no unique index on the columns of its primary key. A view passes,
// and so does a table that the catalog does not show.
func (c Conn) RequireKey(ctx context.Context, table string) error {
	const ofTable = " WHERE table_schema = DATABASE() AND table_name = ?"
	indexes, err := c.column(ctx, "SELECT GROUP_CONCAT(LOWER(column_name) ORDER BY column_name) "+
		"FROM information_schema.statistics"+ofTable+" AND non_unique = 0 GROUP BY index_name", table)
	wanted := strings.Join(slices.Sorted(slices.Values(keys[table])), ",")
	if err != nil || slices.Contains(indexes, wanted) {
		return err
	}
	isTable, err := c.exists(ctx, "SELECT 1 FROM information_schema.tables"+ofTable+" AND table_type = 'BASE TABLE'", table)
	if !isTable {
		return err
	}
	return fmt.Errorf("%w; give %s the primary key (%s) again, and partition it only by a hash of those columns",
		ErrKey, table, strings.Join(keys[table], ", "))
}

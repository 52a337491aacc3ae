package tables

import (
	"context"
	"strings"
)

// The values of SQLite's PRAGMA synchronous that lie between OFF and EXTRA.
const (
	synchronousNormal = "1"
	synchronousFull   = "2"
)

// MakeDurable makes the commits of an SQLite connection survive a power cut, because the broker acts on them. NORMAL
// does not sync the WAL, and FULL does not sync the deletion of a rollback journal. A program that has chosen OFF keeps
// that. The setting cannot change inside a transaction, and each attached file has its own.
func (c Conn) MakeDurable(ctx context.Context) error {
	files, err := c.query(ctx, "PRAGMA database_list")
	if err != nil {
		return err
	}
	for _, file := range files {
		pragma := `PRAGMA "` + strings.ReplaceAll(file[1], `"`, `""`) + `".synchronous`
		level, err := c.row(ctx, pragma)
		if err == nil && (level[0] == synchronousNormal || level[0] == synchronousFull) {
			err = c.run(ctx, pragma+" = EXTRA")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

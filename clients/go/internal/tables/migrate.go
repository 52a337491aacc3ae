package tables

import (
	"context"
	"embed"
	"regexp"
	"slices"
	"strings"
)

//go:embed schema/*.sql
var schemas embed.FS

var creates = regexp.MustCompile(`CREATE (?:TABLE|(?:UNIQUE )?INDEX) IF NOT EXISTS (\w+)`)

// Migrate creates the tables and indexes that are missing. If none is, it takes no lock and needs no right to create.
func (c Conn) Migrate(ctx context.Context) error {
	pending, err := c.pending(ctx)
	if err != nil || len(pending) == 0 {
		return err
	}
	if c.Dialect == PostgreSQL {
		// The lock's key is "tallymq" as a number, as in the Python SDK. New tables join the old ones, although the
		// search path may begin with a tenant's schema.
		if err := c.run(ctx, "SELECT pg_advisory_xact_lock(x'74616c6c796d71'::bigint)"); err != nil {
			return err
		}
		if err := c.run(ctx, "SELECT set_config('search_path', relnamespace::regnamespace::text || ', ' || "+
			"current_setting('search_path'), true) FROM pg_class WHERE oid = to_regclass('tallymq_txn')"); err != nil {
			return err
		}
		if pending, err = c.pending(ctx); err != nil {
			return err
		}
	}
	for _, statement := range pending {
		if err := c.run(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// pending returns the schema's statements, without those that create something that exists.
func (c Conn) pending(ctx context.Context) ([]string, error) {
	present, err := c.column(ctx, map[Dialect]string{
		PostgreSQL: "SELECT relname::text FROM pg_class WHERE relname ~ '^tallymq_' AND pg_table_is_visible(oid)",
		MySQL:      "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()",
		SQLite:     "SELECT name FROM sqlite_master",
	}[c.Dialect])
	if err != nil {
		return nil, err
	}
	schema, err := schemas.ReadFile("schema/" + string(c.Dialect) + ".sql")
	var pending []string
	for line := range strings.Lines(string(schema)) {
		name := creates.FindStringSubmatch(line)
		if !strings.HasPrefix(line, "--") && (name == nil || !slices.Contains(present, name[1])) {
			pending = append(pending, strings.TrimSuffix(line, ";\n"))
		}
	}
	return pending, err
}

// IsLocked reports whether a statement gave up waiting for a lock, or met a table that was created meanwhile.
func IsLocked(err error) bool {
	return IsConflict(err) || hasCode(err, "55P03", "1205", "23505", "42P07", "42710")
}

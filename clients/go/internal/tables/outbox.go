package tables

import (
	"context"

	"github.com/cespare/xxhash/v2"
)

const (
	// insertRowsMax keeps a statement within the 999 parameters of older SQLite versions.
	insertRowsMax = IDsMax / 4
	// insertBytesMax is the most record bytes in an INSERT of several rows. MySQL limits the size of a statement.
	insertBytesMax = 1 << 20
)

// OutboxRow is a message that waits in tallymq_outbox for a relay.
type OutboxRow struct {
	Group, Topic, Key         string
	Record                    []byte
	DeliveryTimeMs, CreatedMs int64
}

// OutboxKeyHash returns the signed hash by which the rows of a topic and key are found, or 0 without a key.
func OutboxKeyHash(topic, key string) int64 {
	if key == "" {
		return 0
	}
	return int64(xxhash.Sum64String(topic+"\x00"+key) - 1<<63)
}

// Enqueue inserts rows into the outbox, with one statement unless they are many. Their ids have the order of the slice.
func (c Conn) Enqueue(ctx context.Context, rows []OutboxRow) error {
	for len(rows) > 0 {
		count := fitInStatement(rows)
		var args []any
		for _, row := range rows[:count] {
			key := append([]byte{}, row.Key...) // Never nil, which a driver would store as NULL.
			args = append(args, row.Group, row.Topic, OutboxKeyHash(row.Topic, row.Key), key, row.Record, row.DeliveryTimeMs, row.CreatedMs)
		}
		sql := "INSERT INTO tallymq_outbox (producer_group, topic, key_hash, txn_id, message_key, record, " +
			"delivery_time_ms, created_ms) VALUES " + repeat("(?, ?, ?, '', ?, ?, ?, ?)", count)
		if err := c.run(ctx, sql, args...); err != nil {
			return err
		}
		rows = rows[count:]
	}
	return nil
}

// fitInStatement returns how many of the first rows one INSERT takes. A row that is too large goes alone.
func fitInStatement(rows []OutboxRow) int {
	size := 0
	for count, row := range rows {
		size += len(row.Record)
		if count == insertRowsMax || count > 0 && size > insertBytesMax {
			return count
		}
	}
	return len(rows)
}

// Backlog is what a producer group has in the outbox. It changes whenever a relay works for the group.
type Backlog struct {
	// OldestRow is the id of the oldest row that waits, or "". A rejected row waits for an operator, and does not count.
	OldestRow                string
	LeaseToken, LeaseUntilMs string
}

// Backlog looks at a producer group's rows and at its relay's lease.
func (c Conn) Backlog(ctx context.Context, group string) (Backlog, error) {
	// ORDER BY selects the index that skips rejected rows.
	row, err := c.row(ctx, "SELECT (SELECT row_id FROM tallymq_outbox WHERE producer_group = ? AND txn_id = '' "+
		"AND refusal IS NULL ORDER BY txn_id, row_id LIMIT 1), "+
		"(SELECT token FROM tallymq_relay WHERE producer_group = ?), "+
		"(SELECT until_ms FROM tallymq_relay WHERE producer_group = ?)", group, group, group)
	if err != nil {
		return Backlog{}, err
	}
	return Backlog{OldestRow: row[0], LeaseToken: row[1], LeaseUntilMs: row[2]}, nil
}

// IsKeeping reports whether a producer group keeps its sent rows. The table is optional, so it asks the catalog first.
func (c Conn) IsKeeping(ctx context.Context, group string) (bool, error) {
	isReadable, err := c.exists(ctx, map[Dialect]string{
		PostgreSQL: "SELECT 1 WHERE has_table_privilege(to_regclass('tallymq_keeping'), 'SELECT')",
		MySQL:      "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'tallymq_keeping'",
		SQLite:     "SELECT 1 FROM sqlite_master WHERE name = 'tallymq_keeping'",
	}[c.Dialect])
	if !isReadable {
		return false, err
	}
	return c.exists(ctx, "SELECT 1 FROM tallymq_keeping WHERE producer_group = ? AND keep_ms > 0", group)
}

// Abort keeps a transaction of PostgreSQL from committing, unless it rolls back to a savepoint. In the other dialects,
// a failed statement does not have that effect, and after a ROLLBACK further statements would commit by themselves.
func (c Conn) Abort(ctx context.Context) {
	if c.Dialect == PostgreSQL {
		_ = c.run(ctx, "SELECT CAST('tallymq: a message for the outbox was refused' AS integer)")
	}
}

package tables

import (
	"context"

	"github.com/cespare/xxhash/v2"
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

// Enqueue inserts a row into the outbox.
func (c Conn) Enqueue(ctx context.Context, row OutboxRow) error {
	key := append([]byte{}, row.Key...) // Never nil, which a driver would store as NULL.
	return c.run(ctx, "INSERT INTO tallymq_outbox (producer_group, topic, key_hash, txn_id, message_key, record, "+
		"delivery_time_ms, created_ms) VALUES (?, ?, ?, '', ?, ?, ?, ?)",
		row.Group, row.Topic, OutboxKeyHash(row.Topic, row.Key), key, row.Record, row.DeliveryTimeMs, row.CreatedMs)
}

// Abort keeps a transaction of PostgreSQL from committing, unless it rolls back to a savepoint. In the other dialects,
// a failed statement does not have that effect, and after a ROLLBACK further statements would commit by themselves.
func (c Conn) Abort(ctx context.Context) {
	if c.Dialect == PostgreSQL {
		_ = c.run(ctx, "SELECT CAST('tallymq: a message for the outbox was refused' AS integer)")
	}
}

package tables

import (
	"cmp"
	"context"
	"slices"
)

// Inbox is the part of the inbox that belongs to one consumer group and topic.
type Inbox struct {
	Group, Topic string
}

// InboxRow is a row of tallymq_inbox.
type InboxRow struct {
	ID                       string
	Queue, Offset, CreatedMs int64
}

// Claim inserts the rows of one message, and reports whether all are new. For a duplicate, it makes COMMIT wait until
// a synchronous replica has the earlier row, and so its effect.
func (c Conn) Claim(ctx context.Context, inbox Inbox, rows []InboxRow) (bool, error) {
	inserted, err := c.insertInbox(ctx, inbox, rows...)
	if err != nil || inserted == int64(len(rows)) {
		return err == nil, err
	}
	unused := rows[0]
	unused.ID = RandomID()
	write := func() error {
		_, err := c.insertInbox(ctx, inbox, unused)
		return err
	}
	return false, c.replicateReads(ctx, write, func() error {
		return c.run(ctx, "DELETE FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ?", inbox.Group, unused.ID)
	})
}

func (c Conn) insertInbox(ctx context.Context, inbox Inbox, rows ...InboxRow) (int64, error) {
	// Sorted, so that concurrent claims of overlapping rows cannot deadlock.
	byID := func(a, b InboxRow) int { return cmp.Compare(a.ID, b.ID) }
	var args []any
	for _, row := range slices.SortedFunc(slices.Values(rows), byID) {
		args = append(args, inbox.Group, row.ID, inbox.Topic, row.Queue, row.Offset, row.CreatedMs)
	}
	return c.exec(ctx, c.insertOrIgnore("tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, "+
		"created_ms) VALUES "+repeat("(?, ?, ?, ?, ?, ?)", len(rows))), args...)
}

// Lookup returns the offset and time of a row that exists.
func (c Conn) Lookup(ctx context.Context, inbox Inbox, id string) (row InboxRow, found bool, err error) {
	rows, err := c.query(ctx, "SELECT queue_offset, created_ms FROM tallymq_inbox "+
		"WHERE consumer_group = ? AND message_id = ?", inbox.Group, id)
	if len(rows) == 0 {
		return row, false, err
	}
	return InboxRow{ID: id, Offset: number(rows[0][0]), CreatedMs: number(rows[0][1])}, true, err
}

// Renew keeps a row until a horizon passes this time.
func (c Conn) Renew(ctx context.Context, inbox Inbox, id string, timeMs int64) error {
	return c.run(ctx, "UPDATE tallymq_inbox SET created_ms = ? WHERE consumer_group = ? AND message_id = ? "+
		"AND created_ms < ?", timeMs, inbox.Group, id, timeMs)
}

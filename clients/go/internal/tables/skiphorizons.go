package tables

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
)

// The id of a skip horizon's inbox row has a hash of the topic, the queue and the time.
const (
	skipHashDigits  = 15
	skipQueueDigits = 4
	skipTimeDigits  = 13
)

func (inbox Inbox) skipPrefix() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(inbox.Topic+":skipped")))[:skipHashDigits]
}

// StoreSkipHorizon inserts the row of a skip horizon, unless it exists.
func (c Conn) StoreSkipHorizon(ctx context.Context, inbox Inbox, queue, horizonMs, nowMs int64) error {
	id := fmt.Sprintf("%s%0*d%0*d", inbox.skipPrefix(), skipQueueDigits, queue, skipTimeDigits, horizonMs)
	// Pruning judges a row with a negative offset by its time alone.
	_, err := c.InsertIfMissing(ctx, inbox, InboxRow{ID: id, Queue: queue, Offset: -1, CreatedMs: nowMs})
	return err
}

// SkipHorizons returns the latest skip horizon of each queue that has one.
func (c Conn) SkipHorizons(ctx context.Context, inbox Inbox) (map[int64]int64, error) {
	const digits = skipQueueDigits + skipTimeDigits
	prefix := inbox.skipPrefix()
	rows, err := c.query(ctx, "SELECT queue, MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? "+
		"AND message_id BETWEEN ? AND ? GROUP BY queue",
		inbox.Group, prefix+strings.Repeat("0", digits), prefix+strings.Repeat("9", digits))
	byQueue := map[int64]int64{}
	for _, row := range rows {
		byQueue[number(row[0])] = number(row[1][skipHashDigits+skipQueueDigits:])
	}
	return byQueue, err
}

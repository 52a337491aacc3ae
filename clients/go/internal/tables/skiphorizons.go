package tables

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
)

// The id of a skip horizon's inbox row has a hash of the topic, and then the queue in 4 digits, the source in 4 and
// the time in 13.
const (
	skipHashDigits   = 11
	skipNumberDigits = 21
)

// SkipHorizons has the latest skip horizon by queue and then by source.
type SkipHorizons map[int64]map[int64]int64

func (inbox Inbox) skipPrefix() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(inbox.Topic+":skipped")))[:skipHashDigits]
}

// StoreSkipHorizon inserts the row of a skip horizon, unless it exists.
func (c Conn) StoreSkipHorizon(ctx context.Context, inbox Inbox, queue, source, horizonMs, nowMs int64) error {
	id := fmt.Sprintf("%s%04d%04d%013d", inbox.skipPrefix(), queue, source, horizonMs)
	// Pruning judges a row with a negative offset by its time alone.
	_, err := c.InsertIfMissing(ctx, inbox, InboxRow{ID: id, Queue: queue, Offset: -1, CreatedMs: nowMs})
	return err
}

// SkipHorizons reads the stored skip horizons.
func (c Conn) SkipHorizons(ctx context.Context, inbox Inbox) (SkipHorizons, error) {
	prefix := inbox.skipPrefix()
	rows, err := c.query(ctx, "SELECT MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? "+
		"AND message_id BETWEEN ? AND ? GROUP BY SUBSTR(message_id, 1, 19)",
		inbox.Group, prefix+strings.Repeat("0", skipNumberDigits), prefix+strings.Repeat("9", skipNumberDigits))
	stored := SkipHorizons{}
	for _, row := range rows {
		digits := row[0][skipHashDigits:]
		queue := number(digits[:4])
		if stored[queue] == nil {
			stored[queue] = map[int64]int64{}
		}
		stored[queue][number(digits[4:8])] = number(digits[8:])
	}
	return stored, err
}

package tables

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
)

// The row of a filter mark belongs to no group, so no pruner and no check for a rename reads it. Its id has a hash of
// the group and the topic, and then the mark.
const (
	filterHashDigits = 8
	filterMarkDigits = 24
)

func (inbox Inbox) filterPrefix() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(inbox.Group+" "+inbox.Topic+":filter")))[:filterHashDigits]
}

// StoreFilterMark inserts the row of a filter mark, unless it exists.
func (c Conn) StoreFilterMark(ctx context.Context, inbox Inbox, mark string, nowMs int64) error {
	_, err := c.InsertIfMissing(ctx, Inbox{}, InboxRow{ID: inbox.filterPrefix() + mark, Offset: -1, CreatedMs: nowMs})
	return err
}

// FilterMark returns the highest stored filter mark, or "".
func (c Conn) FilterMark(ctx context.Context, inbox Inbox) (string, error) {
	prefix := inbox.filterPrefix()
	ids, err := c.column(ctx, "SELECT message_id FROM tallymq_inbox WHERE consumer_group = '' "+
		"AND message_id BETWEEN ? AND ? ORDER BY message_id DESC LIMIT 1",
		prefix+strings.Repeat("0", filterMarkDigits), prefix+strings.Repeat("f", filterMarkDigits))
	if len(ids) == 0 {
		return "", err
	}
	return ids[0][filterHashDigits:], err
}

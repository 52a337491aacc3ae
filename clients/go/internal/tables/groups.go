package tables

import (
	"context"
	"errors"
	"slices"
)

// The inbox has no index by topic and may be huge. So each query here is a bounded read of its primary key,
// (consumer_group, message_id).

// sampledMax is the most rows that are read of one group.
const sampledMax = 1_000

// Sample is what a group's first rows say about a topic.
type Sample int

const (
	// LacksTopic means that the group has no row of the topic.
	LacksTopic Sample = iota
	// HasTopic means that the group has applied a message of the topic.
	HasTopic
	// TooLarge means that the group has further rows, which may be of the topic.
	TooLarge
)

// InboxGroups returns the groups that have inbox rows. It skips from each group to the next.
func (c Conn) InboxGroups(ctx context.Context) (groups []string, err error) {
	// The empty name, which the walk leaves out, has only the pruner's notices.
	for group := ""; ; {
		next, err := c.column(ctx, "SELECT consumer_group FROM tallymq_inbox WHERE consumer_group > ? "+
			"ORDER BY consumer_group LIMIT 1", group)
		if err != nil || len(next) == 0 {
			return groups, err
		}
		group = next[0]
		groups = append(groups, group)
	}
}

// SampleGroup looks for a topic in the first rows of a group.
func (c Conn) SampleGroup(ctx context.Context, inbox Inbox) (Sample, error) {
	topics, err := c.column(ctx, "SELECT topic FROM tallymq_inbox WHERE consumer_group = ? ORDER BY message_id LIMIT ?",
		inbox.Group, int64(sampledMax))
	switch {
	case slices.Contains(topics, inbox.Topic):
		return HasTopic, err
	case len(topics) == sampledMax:
		return TooLarge, err
	}
	return LacksTopic, err
}

// HasApplied reports whether a group has a row for one of up to IDsMax messages, or a key lock or a horizon of their topic.
func (c Conn) HasApplied(ctx context.Context, inbox Inbox, ids []string) (bool, error) {
	if len(ids) > 0 {
		hasRow, err := c.exists(ctx, "SELECT 1 FROM tallymq_inbox WHERE consumer_group = ? AND message_id IN ("+
			repeat("?", len(ids))+")", withIDs(ids, inbox.Group)...)
		if hasRow || err != nil {
			return hasRow, err
		}
	}
	hasKeyLock, err := c.exists(ctx, "SELECT 1 FROM tallymq_turn WHERE "+ofInbox+" LIMIT 1", inbox.Group, inbox.Topic)
	if hasKeyLock || err != nil {
		return hasKeyLock, err
	}
	const avoidsSnapshot = false
	horizons, err := c.Horizons(ctx, inbox, avoidsSnapshot)
	if errors.Is(err, ErrUnreadable) {
		return false, nil // Pruning is optional, and so is the right to read its table.
	}
	return len(horizons) > 0, err
}

package tables

import (
	"context"
	"fmt"
	"maps"
	"slices"
)

// A key lock is a row of tallymq_turn with the highest fencing token that a key was handled with. Recording a token
// locks the row until the transaction ends. An old row may be deleted once its token is merged into the watermark of
// its queue: tokens grow across the whole queue, so a timely delivery is above the watermark, and a stale one is not.
// The watermark is read after the key's row was locked, and without a lock, which would make the handlers of a queue
// wait for one another. On MySQL such a read takes the transaction's snapshot, so there it follows the handler.

const (
	watermarkPrefix = "queue "
	ofInbox         = "consumer_group = ? AND topic = ?"
	selectHigher    = "SELECT 1 FROM tallymq_turn WHERE " + ofInbox + " AND turn = ? AND token > ?"
)

// KeyLockName returns the name of a key's row.
func KeyLockName(keyHash uint64) string {
	return fmt.Sprintf("%016x", keyHash)
}

// LockKey records a delivery's fencing token, and reports whether a later delivery of the key has been handled. On
// MySQL, IsBelowWatermark must follow the handler.
func (c Conn) LockKey(ctx context.Context, inbox Inbox, name string, queue, token, nowMs int64) (bool, error) {
	watermark := fmt.Sprint(watermarkPrefix, queue)
	own, err := c.raise(ctx, inbox, name, queue, token, nowMs)
	if err != nil {
		return false, err
	}
	if len(own) > 0 && own[0][1] == "serializable" {
		// A SELECT would take a predicate lock on an index page, so handlers of unrelated keys would abort one another.
		// An upsert takes none. It is rolled back at once, which releases the watermark's row lock.
		if err := c.run(ctx, "SAVEPOINT tallymq_floor"); err != nil {
			return false, err
		}
		floor, err := c.raise(ctx, inbox, watermark, queue, 0, nowMs)
		if err != nil {
			return false, err
		}
		if err := c.run(ctx, "ROLLBACK TO SAVEPOINT tallymq_floor"); err != nil {
			return false, err
		}
		return max(number(own[0][0]), number(floor[0][0])) > token, c.run(ctx, "RELEASE SAVEPOINT tallymq_floor")
	}
	// The row is locked already, so FOR UPDATE only bypasses the snapshot.
	if c.Dialect == MySQL {
		return c.exists(ctx, selectHigher+c.forUpdate(), inbox.Group, inbox.Topic, name, token)
	}
	row, err := c.row(ctx, "SELECT token, (SELECT f.token FROM tallymq_turn f WHERE f.consumer_group = ? "+
		"AND f.topic = ? AND f.turn = ?) FROM tallymq_turn WHERE "+ofInbox+" AND turn = ?"+c.forUpdate(),
		inbox.Group, inbox.Topic, watermark, inbox.Group, inbox.Topic, name)
	if err != nil {
		return false, err
	}
	return max(number(row[0]), number(row[1])) > token, nil
}

// IsBelowWatermark reports whether a delivery is stale by its queue's watermark. LockKey must have locked its key.
// It is the first statement after the handler.
func (c Conn) IsBelowWatermark(ctx context.Context, inbox Inbox, queue, token int64) (bool, error) {
	isBelow, err := c.exists(ctx, selectHigher, inbox.Group, inbox.Topic, fmt.Sprint(watermarkPrefix, queue), token)
	return isBelow, explainUnusable(ctx, err)
}

// raise upserts a row and keeps the higher token. On PostgreSQL it returns that token and the isolation level.
func (c Conn) raise(ctx context.Context, inbox Inbox, name string, queue, token, nowMs int64) ([][]string, error) {
	const insert = "INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms) " +
		"VALUES (?, ?, ?, ?, ?, ?) "
	const onConflict = insert + "ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET "
	args := []any{inbox.Group, inbox.Topic, name, queue, token, nowMs}
	switch c.Dialect {
	case PostgreSQL:
		return c.query(ctx, onConflict+"token = GREATEST(tallymq_turn.token, excluded.token), changed_ms = CASE WHEN "+
			"excluded.token > tallymq_turn.token THEN excluded.changed_ms ELSE tallymq_turn.changed_ms END "+
			"RETURNING token, current_setting('transaction_isolation')", args...)
	case MySQL:
		// MySQL assigns from left to right, so the time is set while token still has its old value.
		return nil, c.run(ctx, insert+"ON DUPLICATE KEY UPDATE changed_ms = IF(VALUES(token) > token, "+
			"VALUES(changed_ms), changed_ms), token = GREATEST(token, VALUES(token))", args...)
	}
	return nil, c.run(ctx, onConflict+"token = excluded.token, changed_ms = excluded.changed_ms "+
		"WHERE excluded.token > tallymq_turn.token", args...)
}

// CleanKeyLocks scans IDsMax rows that follow after, and deletes those that have not changed since beforeMs. It
// returns the start of the next page, or "" after the last one.
func (c Conn) CleanKeyLocks(ctx context.Context, inbox Inbox, after string, beforeMs int64) (string, error) {
	page, err := c.query(ctx, "SELECT turn, queue, token, changed_ms FROM tallymq_turn WHERE "+ofInbox+
		" AND turn > ? AND turn < ? ORDER BY turn LIMIT ?", inbox.Group, inbox.Topic, after, watermarkPrefix, int64(IDsMax))
	if err != nil {
		return after, err
	}
	var old []string
	watermarks := map[int64]int64{}
	for _, row := range page {
		if queue := number(row[1]); number(row[3]) < beforeMs {
			old = append(old, row[0])
			watermarks[queue] = max(watermarks[queue], number(row[2]))
		}
	}
	// The watermarks are raised first, so that a handler that waits for a deleted row sees them.
	for _, queue := range slices.Sorted(maps.Keys(watermarks)) {
		if _, err := c.raise(ctx, inbox, fmt.Sprint(watermarkPrefix, queue), queue, watermarks[queue], beforeMs); err != nil {
			return after, err
		}
	}
	if len(old) > 0 {
		// The age is tested again, because a row may have changed since the scan.
		err = c.run(ctx, c.deleteByKey("tallymq_turn")+" WHERE "+ofInbox+" AND changed_ms < ? AND turn IN ("+
			repeat("?", len(old))+")", withIDs(old, inbox.Group, inbox.Topic, beforeMs)...)
	}
	if len(page) < IDsMax {
		return "", err
	}
	return page[IDsMax-1][0], err
}

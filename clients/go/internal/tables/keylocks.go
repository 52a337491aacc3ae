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
	selectToken     = "SELECT token FROM tallymq_turn WHERE " + ofInbox + " AND turn = ?"
	keyValues       = "VALUES (?, ?, ?, ?, ?, ?)"
)

// KeyLock is a row of tallymq_turn. A delivery without a fencing token has the Token 0.
type KeyLock struct {
	Name                    string
	Queue, Token, ChangedMs int64
}

// KeyLockName returns the name of a key's row.
func KeyLockName(keyHash uint64) string {
	return fmt.Sprintf("%016x", keyHash)
}

func watermarkName(queue int64) string { return fmt.Sprint(watermarkPrefix, queue) }

// against returns the finding for a new message, given the highest token that is recorded for its key.
func (k KeyLock) against(highest int64) Finding {
	if highest > k.Token {
		return Stale
	}
	return New
}

// RecordToken upserts a row and keeps the higher token.
func (c Conn) RecordToken(ctx context.Context, inbox Inbox, key KeyLock) error {
	upsert := c.keyUpsert(inbox, key, keyValues)
	return c.run(ctx, upsert.SQL, upsert.Args...)
}

// keyUpsert returns the statement of RecordToken. The source of its row has six parameters.
func (c Conn) keyUpsert(inbox Inbox, key KeyLock, source string) Statement {
	const onConflict = " ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET "
	sql := c.boundPrefix() + "INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms) " + source
	switch c.Dialect {
	case PostgreSQL:
		sql += onConflict + "token = GREATEST(tallymq_turn.token, excluded.token), changed_ms = CASE WHEN " +
			"excluded.token > tallymq_turn.token THEN excluded.changed_ms ELSE tallymq_turn.changed_ms END"
	case MySQL:
		// MySQL assigns from left to right, so the time is set while token still has its old value. LAST_INSERT_ID
		// returns its argument, and also puts it into the reply.
		sql += " ON DUPLICATE KEY UPDATE changed_ms = IF(VALUES(token) > token, VALUES(changed_ms), changed_ms), " +
			"token = IF(token > VALUES(token), LAST_INSERT_ID(token), VALUES(token))"
	default:
		sql += onConflict + "token = excluded.token, changed_ms = excluded.changed_ms WHERE excluded.token > tallymq_turn.token"
	}
	return Statement{sql, []any{inbox.Group, inbox.Topic, key.Name, key.Queue, key.Token, key.ChangedMs}}
}

// selectHighest returns the query for the higher of a key's token and its queue's watermark, and for further columns.
//
// At REPEATABLE READ, the snapshot may be older than a cleanup. It then has the old watermark, but also the key's
// deleted row, beside the one that the upsert has inserted.
func selectHighest(inbox Inbox, key KeyLock, columns string) Statement {
	return Statement{
		SQL:  "SELECT max(token)" + columns + " FROM tallymq_turn WHERE " + ofInbox + " AND turn IN (?, ?)",
		Args: []any{inbox.Group, inbox.Topic, key.Name, watermarkName(key.Queue)},
	}
}

// lockKey records a delivery's token on MySQL or SQLite. If a higher token is recorded for the key, it returns that.
// On MySQL it leaves out the watermark.
func (c Conn) lockKey(ctx context.Context, inbox Inbox, key KeyLock) (int64, error) {
	isWritten, err := c.tryRecordToken(ctx, inbox, key)
	if err != nil || isWritten {
		return 0, err
	}
	read := selectHighest(inbox, key, "")
	if c.Dialect == MySQL {
		// The row is locked already, so FOR UPDATE only bypasses the snapshot.
		read = Statement{selectToken + c.forUpdate(), []any{inbox.Group, inbox.Topic, key.Name}}
	}
	row, err := c.row(ctx, read.SQL, read.Args...)
	if err != nil {
		return 0, err
	}
	return number(row[0]), nil
}

// tryRecordToken is RecordToken, and reports true if MySQL's reply proves that the row had no higher token.
func (c Conn) tryRecordToken(ctx context.Context, inbox Inbox, key KeyLock) (bool, error) {
	resulter, hasResults := c.Querier.(Resulter)
	if c.Dialect != MySQL || !hasResults {
		return false, c.RecordToken(ctx, inbox, key)
	}
	upsert := c.bind(c.keyUpsert(inbox, key, keyValues))
	result, err := resulter.ExecResult(ctx, upsert.SQL, upsert.Args...)
	if err != nil {
		return false, err
	}
	// With clientFoundRows, a row that stays as it is counts as affected too. So the count alone is no proof.
	affected, countErr := result.RowsAffected()
	higher, idErr := result.LastInsertId()
	return countErr == nil && affected > 0 && idErr == nil && higher == 0, nil
}

// watermarkByUpsert reads the watermark at PostgreSQL's SERIALIZABLE.
//
// A SELECT would take a predicate lock on an index page, so handlers of unrelated keys would abort one another. An
// upsert takes none. It is rolled back at once, which releases the watermark's row lock and undoes the Bound.
func (c Conn) watermarkByUpsert(ctx context.Context, inbox Inbox, key KeyLock) (int64, error) {
	if err := c.run(ctx, "SAVEPOINT tallymq_floor"); err != nil {
		return 0, err
	}
	watermark := KeyLock{Name: watermarkName(key.Queue), Queue: key.Queue, ChangedMs: key.ChangedMs}
	upsert := c.keyUpsert(inbox, watermark, "VALUES (?, ?, ?, ?, ?, "+c.boundValue("bigint")+")")
	row, err := c.row(ctx, upsert.SQL+" RETURNING token", upsert.Args...)
	if err != nil {
		return 0, err
	}
	if err := c.run(ctx, "ROLLBACK TO SAVEPOINT tallymq_floor"); err != nil {
		return 0, err
	}
	return number(row[0]), c.run(ctx, "RELEASE SAVEPOINT tallymq_floor")
}

// IsBelowWatermark reports whether a delivery is stale by its queue's watermark. Record must have locked its key.
// It is the first statement after the handler.
func (c Conn) IsBelowWatermark(ctx context.Context, inbox Inbox, queue, token int64) (bool, error) {
	isBelow, err := c.exists(ctx, selectToken+" AND token > ?", inbox.Group, inbox.Topic, watermarkName(queue), token)
	return isBelow, explainUnusable(ctx, err)
}

// deleteKeyLocks merges old rows into the watermarks of their queues, and deletes them.
func (c Conn) deleteKeyLocks(ctx context.Context, inbox Inbox, old []KeyLock, beforeMs int64) error {
	var names []string
	watermarks := map[int64]int64{}
	for _, key := range old {
		names = append(names, key.Name)
		watermarks[key.Queue] = max(watermarks[key.Queue], key.Token)
	}
	// The watermarks are raised first, so that a handler that waits for a deleted row sees them.
	for _, queue := range slices.Sorted(maps.Keys(watermarks)) {
		watermark := KeyLock{Name: watermarkName(queue), Queue: queue, Token: watermarks[queue], ChangedMs: beforeMs}
		if err := c.RecordToken(ctx, inbox, watermark); err != nil {
			return err
		}
	}
	// The age is tested again, because a row may have changed since the scan.
	return c.run(ctx, c.deleteByKey("tallymq_turn")+" WHERE "+ofInbox+" AND changed_ms < ? AND turn IN ("+
		repeat("?", len(names))+")", withIDs(names, inbox.Group, inbox.Topic, beforeMs)...)
}

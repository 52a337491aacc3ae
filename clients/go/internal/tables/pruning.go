package tables

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/zeebo/xxh3"
)

// A queue's horizon is a time. The group had finished every message that became visible before it, and their inbox
// rows may be gone. A pruner commits the horizon, waits for PruneGrace, and only then deletes rows.
//
// The horizon is not an offset, because offsets start over in a recreated topic and are reused after a restore.

const (
	// HorizonCached is how long a consumer relies on the horizons that it has read.
	HorizonCached = time.Second
	// PruneGrace is the wait between moving a horizon and deleting rows, in which every consumer reads it again.
	PruneGrace = 3 * time.Second
	// PruneLease is how long a pruner keeps others away without renewing its lease.
	PruneLease = time.Minute
	// walkedMax is the most rows that one query examines.
	walkedMax = 5_000
	// afterAllIDs sorts after every message id, since those are hexadecimal.
	afterAllIDs = "z"
)

// NoticeID returns the id of the inbox row that tells a MySQL consumer that its inbox has been pruned. MySQL refuses
// to read a missing table like a forbidden one, so tallymq_pruned alone cannot tell it.
func (i Inbox) NoticeID() string {
	return fmt.Sprintf("%x", xxh3.HashString128(i.Group+" "+i.Topic).Bytes())
}

// Horizons returns the horizon of each queue that was pruned, in Unix milliseconds. It leaves the transaction usable
// if tallymq_pruned is missing, and returns ErrUnreadable if that table may have rows that the role cannot see.
//
// At MySQL's REPEATABLE READ, the first plain read takes the transaction's snapshot, and a handler that then locks a row
// and reads would see old data. With avoidsSnapshot, MySQL reads with a shared lock instead, for which the right to
// SELECT is enough.
func (c Conn) Horizons(ctx context.Context, inbox Inbox, avoidsSnapshot bool) (map[int64]int64, error) {
	locking := ""
	if avoidsSnapshot && c.Dialect == MySQL {
		locking = " LOCK IN SHARE MODE"
	}
	if c.Dialect == PostgreSQL {
		if mayBePruned, err := c.mayHaveHorizons(ctx); !mayBePruned {
			return nil, err
		}
	}
	rows, err := c.query(ctx, "SELECT queue, before_ms FROM tallymq_pruned WHERE "+ofInbox+locking, inbox.Group, inbox.Topic)
	if c.Dialect != PostgreSQL && IsMissingTable(err) {
		return nil, nil
	}
	if c.Dialect == MySQL && IsForbidden(err) {
		// The table may be missing or forbidden. The notice row, which belongs to no group, tells whether it matters.
		const notice = "SELECT 1 FROM tallymq_inbox WHERE consumer_group = '' AND message_id = ?"
		if isPruned, err := c.exists(ctx, notice+locking, inbox.NoticeID()); !isPruned {
			return nil, err
		}
		return nil, fmt.Errorf("%w of tallymq_pruned: grant SELECT on it", ErrUnreadable)
	}
	horizons := map[int64]int64{}
	for _, row := range rows {
		horizons[number(row[0])] = number(row[1])
	}
	return horizons, err
}

// mayHaveHorizons reports whether tallymq_pruned may have rows on PostgreSQL, and fails if the role may not see them all.
func (c Conn) mayHaveHorizons(ctx context.Context) (bool, error) {
	// A failed query would abort the transaction, so ask the catalog. It returns no row if the table is missing or has
	// no pages. Either way nothing was pruned, whatever the role may read.
	access, err := c.query(ctx, "SELECT CAST(has_table_privilege(oid, 'SELECT') AS integer) FROM pg_class "+
		"WHERE oid = to_regclass('tallymq_pruned') AND NOT (relkind = 'r' AND pg_relation_size(oid) = 0)")
	if err != nil || len(access) == 0 {
		return false, err
	}
	if access[0][0] == "0" {
		return false, fmt.Errorf("%w of tallymq_pruned: grant SELECT on it", ErrUnreadable)
	}
	err = c.RequireUnfiltered(ctx, "tallymq_pruned")
	return err == nil, err
}

// RequireUnfiltered returns ErrUnreadable if PostgreSQL's row-level security may hide rows of a table. Setting
// row_security for the role or the connection declares that its policies hide nothing that it needs.
func (c Conn) RequireUnfiltered(ctx context.Context, table string) error {
	if c.Dialect != PostgreSQL {
		return nil
	}
	// The inner query takes the SELECT policies that apply to this role, where role 0 is PUBLIC. A row is visible if any
	// permissive policy and every restrictive one allows it. So the policies show some rows only if one is permissive,
	// and certainly all rows if a permissive one and all restrictive ones are the constant true. Without a policy both
	// results are NULL and no row is visible, hence IS NOT TRUE.
	hides, err := c.exists(ctx, `SELECT 1 FROM (
		SELECT bool_or(polpermissive) AS shows_some,
			bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true')
			AND bool_and(polpermissive OR pg_get_expr(polqual, polrelid) = 'true') AS shows_all
		FROM pg_policy WHERE polrelid = to_regclass(?) AND polcmd IN ('*', 'r') AND polqual IS NOT NULL AND EXISTS
			(SELECT FROM unnest(polroles) AS id WHERE CASE WHEN id = 0 THEN true ELSE pg_has_role(id, 'USAGE') END)
	) AS policies WHERE row_security_active(to_regclass(?)) AND (shows_all OR shows_some AND EXISTS
		(SELECT FROM pg_settings WHERE name = 'row_security' AND setting = 'on'
			AND source IN ('user', 'database user', 'client', 'session'))) IS NOT TRUE`, table, table)
	if hides {
		return fmt.Errorf("%w of %s, because of row-level security: give it BYPASSRLS", ErrUnreadable, table)
	}
	return err
}

// Advance moves a queue's horizon, unless it is later already. The offset is only for people.
func (c Conn) Advance(ctx context.Context, inbox Inbox, queue, beforeMs, beforeOffset int64) error {
	// An insert and then a conditional update work alike in every dialect, and never move a horizon back.
	values := "(consumer_group, topic, queue, before_ms, before_offset) VALUES (?, ?, ?, 0, 0)"
	if err := c.run(ctx, c.insertOrIgnore("tallymq_pruned", values), inbox.Group, inbox.Topic, queue); err != nil {
		return err
	}
	if err := c.run(ctx, "UPDATE tallymq_pruned SET before_ms = ?, before_offset = ? WHERE "+ofInbox+
		" AND queue = ? AND before_ms < ?", beforeMs, beforeOffset, inbox.Group, inbox.Topic, queue, beforeMs); err != nil {
		return err
	}
	if c.Dialect == MySQL {
		notice := InboxRow{ID: inbox.NoticeID(), CreatedMs: beforeMs}
		if _, err := c.insertInbox(ctx, Inbox{}, notice); err != nil {
			return err
		}
	}
	// Read the horizon back, because row-level security can make an UPDATE skip the row without an error. Deleting
	// rows would then let their messages be applied again.
	const avoidsSnapshot = false
	stored, err := c.Horizons(ctx, inbox, avoidsSnapshot)
	if err == nil && stored[queue] < beforeMs {
		return fmt.Errorf("%w of tallymq_pruned: an update had no effect", ErrUnreadable)
	}
	return err
}

// TakeLease takes or renews the pruner's lease. It reports false if another pruner has it, or has finished within the
// interval. The lease only saves work: overlapping pruners are safe.
func (c Conn) TakeLease(ctx context.Context, inbox Inbox, owner string, interval time.Duration) (bool, error) {
	nowMs, err := c.ClockMs(ctx)
	if err != nil {
		return false, err
	}
	values := "(consumer_group, topic, owner, until_ms, finished_ms) VALUES (?, ?, '', 0, 0)"
	if err := c.run(ctx, c.insertOrIgnore("tallymq_pruner", values), inbox.Group, inbox.Topic); err != nil {
		return false, err
	}
	// The owner may always renew. Another pruner needs an expired lease, and a last run that is an interval old.
	const take = "UPDATE tallymq_pruner SET owner = ?, until_ms = ? WHERE " + ofInbox +
		" AND (owner = ? OR (until_ms <= ? AND finished_ms <= ?))"
	untilMs := nowMs + PruneLease.Milliseconds()
	finishedByMs := nowMs - interval.Milliseconds()
	if err := c.run(ctx, take, owner, untilMs, inbox.Group, inbox.Topic, owner, nowMs, finishedByMs); err != nil {
		return false, err
	}
	// Read the owner back, because MySQL's row count omits a row whose values stay the same.
	return c.exists(ctx, "SELECT 1 FROM tallymq_pruner WHERE "+ofInbox+" AND owner = ?", inbox.Group, inbox.Topic, owner)
}

// EndLease gives the lease up, and records whether the whole topic was pruned.
func (c Conn) EndLease(ctx context.Context, inbox Inbox, owner string, isFinished bool) error {
	finished := "finished_ms" // The column keeps its value.
	if isFinished {
		finished = c.clock()
	}
	return c.run(ctx, "UPDATE tallymq_pruner SET owner = '', until_ms = 0, finished_ms = "+finished+" WHERE "+ofInbox+
		" AND owner = ?", inbox.Group, inbox.Topic, owner)
}

// OldRows examines the group's next rows after an id, in the order of the primary key. It returns those of the topic
// that were created before a time, and the last id that it examined or "" at the end.
//
// No index has the times, because it would slow every handler's transaction. So the first query finds the id at which
// the page ends, which bounds the work of the second however few rows match.
func (c Conn) OldRows(ctx context.Context, inbox Inbox, after string, beforeMs int64) ([]InboxRow, string, error) {
	const following = " FROM tallymq_inbox WHERE consumer_group = ? AND message_id > ?"
	ends, err := c.column(ctx, "SELECT message_id"+following+" ORDER BY message_id LIMIT 1 OFFSET "+
		strconv.Itoa(walkedMax-1), inbox.Group, after)
	if err != nil {
		return nil, "", err
	}
	last := cmp.Or(ends...) // It is "" if less than a page is left.
	found, err := c.query(ctx, "SELECT message_id, queue, queue_offset, created_ms"+following+" AND message_id <= ? "+
		"AND topic = ? AND created_ms < ?", inbox.Group, after, cmp.Or(last, afterAllIDs), inbox.Topic, beforeMs)
	rows := make([]InboxRow, len(found))
	for i, row := range found {
		rows[i] = InboxRow{ID: row[0], Queue: number(row[1]), Offset: number(row[2]), CreatedMs: number(row[3])}
	}
	return rows, last, err
}

// DeleteRows deletes those of up to IDsMax rows that have not been renewed since beforeMs.
func (c Conn) DeleteRows(ctx context.Context, inbox Inbox, ids []string, beforeMs int64) error {
	return c.run(ctx, c.deleteByKey("tallymq_inbox")+" WHERE consumer_group = ? AND created_ms < ? "+
		"AND message_id IN ("+repeat("?", len(ids))+")", withIDs(ids, inbox.Group, beforeMs)...)
}

package tables

import (
	"cmp"
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
)

// Barrier is a row of tallymq_barrier: how far one step of a saga has come. It commits with the step's effect.
type Barrier struct {
	Step, State string
	// Detail is the action's result or its reason for declining, as JSON in ASCII. It may be empty.
	Detail string
}

// FirstStepID returns a text that sorts after the step ids of the sagas that started before a time, and before all others.
func FirstStepID(timeMs int64) string {
	return fmt.Sprintf("%012x", max(timeMs, 0))
}

// InsertBarrier reports false, and changes nothing, if the step has a barrier already.
func (c Conn) InsertBarrier(ctx context.Context, inbox Inbox, b Barrier) (bool, error) {
	values := "(step_id, consumer_group, topic, state, detail) VALUES (?, ?, ?, " + c.boundValue("text") + ", ?)"
	detail := sql.NullString{String: b.Detail, Valid: b.Detail != ""}
	count, err := c.change(ctx, Statement{c.insertOrIgnore("tallymq_barrier", values), []any{b.Step, inbox.Group, inbox.Topic, b.State, detail}}, "")
	return count == 1, err
}

// MoveBarrier reports false, and changes nothing, unless the step is in the state from.
func (c Conn) MoveBarrier(ctx context.Context, step, from, to string) (bool, error) {
	update := "UPDATE tallymq_barrier SET state = ? WHERE step_id = ? AND state = " + c.boundValue("text")
	count, err := c.change(ctx, Statement{update, []any{to, step, from}}, "")
	return count == 1, err
}

// StoreResult keeps an action's result, for the reply to a repeat. It follows the handler.
func (c Conn) StoreResult(ctx context.Context, step, result string) error {
	// As a NullString, the application's data stays out of the statement's text, which tracers record.
	detail := sql.NullString{String: result, Valid: true}
	return c.run(ctx, "UPDATE tallymq_barrier SET detail = ? WHERE step_id = ?", detail, step)
}

// ReadBarrier returns a step's barrier, if it has one. No handler follows it, so it leaves the Bound in place.
func (c Conn) ReadBarrier(ctx context.Context, step string) (b Barrier, found bool, err error) {
	// Without a lock, MySQL may read an older snapshot.
	read := "SELECT state, detail FROM tallymq_barrier WHERE step_id = ?"
	if c.isBound(PostgreSQL) {
		read += " AND " + c.Bound.postgresBound() + " IS NOT NULL"
	}
	var rows [][]string
	err = c.Bounded(ctx, func() (err error) {
		rows, err = c.query(ctx, c.boundPrefix()+read+c.forUpdate(), step)
		return err
	})
	if err != nil {
		return b, false, err
	}
	if len(rows) == 0 {
		return b, false, c.RequireUnfiltered(ctx, "tallymq_barrier")
	}
	return Barrier{Step: step, State: rows[0][0], Detail: rows[0][1]}, true, nil
}

// barrierWatermarkID returns the key of the row that has a group's watermark. It sorts after every step.
func barrierWatermarkID(group string) string {
	sum := sha256.Sum256([]byte(group))
	return fmt.Sprintf("pruned-%x", sum[:16])
}

// BarrierWatermark returns the text before which a group's step ids may have lost their barriers to pruning.
func (c Conn) BarrierWatermark(ctx context.Context, group string) (string, error) {
	states, err := c.column(ctx, "SELECT state FROM tallymq_barrier WHERE step_id = ?", barrierWatermarkID(group))
	if err != nil || len(states) > 0 {
		return cmp.Or(states...), err
	}
	hidden := c.RequireUnfiltered(ctx, "tallymq_barrier")
	if !errors.Is(hidden, ErrUnreadable) {
		return "", hidden
	}
	// A pruner stores a horizon before any watermark, so a group without a horizon has no hidden watermark.
	if mayBePruned, err := c.mayHaveHorizons(ctx); !mayBePruned {
		return "", err
	}
	if isPruned, err := c.exists(ctx, "SELECT 1 FROM tallymq_pruned WHERE consumer_group = ? LIMIT 1", group); !isPruned {
		return "", err
	}
	return "", hidden
}

// AdvanceBarrierWatermark moves a group's watermark, unless it is later already.
func (c Conn) AdvanceBarrierWatermark(ctx context.Context, group, watermark string) error {
	if err := c.RequireUnfiltered(ctx, "tallymq_barrier"); err != nil {
		return err
	}
	id := barrierWatermarkID(group)
	if _, err := c.InsertBarrier(ctx, Inbox{Group: group}, Barrier{Step: id}); err != nil {
		return err
	}
	return c.run(ctx, "UPDATE tallymq_barrier SET state = ? WHERE step_id = ? AND state < ?", watermark, id, watermark)
}

// OldBarriers returns up to IDsMax steps before a watermark whose barriers the commands of an inbox have inserted.
func (c Conn) OldBarriers(ctx context.Context, inbox Inbox, watermark string) ([]string, error) {
	return c.column(ctx, "SELECT step_id FROM tallymq_barrier WHERE step_id < ? AND "+ofInbox+" LIMIT ?",
		watermark, inbox.Group, inbox.Topic, int64(IDsMax))
}

// DeleteOldBarriers deletes what OldBarriers finds, and returns the count. It deletes by key, which locks no other rows.
func (c Conn) DeleteOldBarriers(ctx context.Context, inbox Inbox, watermark string) (int64, error) {
	steps, err := c.OldBarriers(ctx, inbox, watermark)
	if err != nil || len(steps) == 0 {
		return 0, err
	}
	return c.exec(ctx, c.deleteByKey("tallymq_barrier")+" WHERE step_id IN ("+repeat("?", len(steps))+")", withIDs(steps)...)
}

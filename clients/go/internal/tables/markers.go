package tables

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"slices"
)

// State is the state of a row in tallymq_txn.
type State int64

const (
	// Marker records that the application's transaction committed.
	Marker State = 1
	// Fence records that a check came first. The transaction cannot commit, since its marker collides with this row.
	Fence State = 2
)

// WriteMarkers writes a transaction's markers, as its last work. It fails if a check has fenced any of the ids.
func (c Conn) WriteMarkers(ctx context.Context, ids []string, nowMs int64) error {
	const rowsMax = IDsMax / 2 // Each row has two parameters.
	// Sorted like the fences, so that a check and the transaction cannot deadlock.
	for chunk := range slices.Chunk(slices.Sorted(slices.Values(ids)), rowsMax) {
		var args []any
		for _, id := range chunk {
			args = append(args, id, nowMs)
		}
		sql := "INSERT INTO tallymq_txn (txn_id, state, created_ms) VALUES " + repeat("(?, 1, ?)", len(chunk))
		if err := c.run(ctx, sql, args...); err != nil {
			return err
		}
	}
	return nil
}

// Markers returns those of up to IDsMax ids that have a marker. The answer counts only once COMMIT has returned.
func (c Conn) Markers(ctx context.Context, ids []string) ([]string, error) {
	sql := "SELECT txn_id FROM tallymq_txn WHERE state = 1 AND txn_id IN (" + repeat("?", len(ids)) + ")"
	marked, err := c.column(ctx, sql, withIDs(ids)...)
	if err != nil || len(marked) == 0 {
		return nil, err
	}
	return marked, c.replicateByFence(ctx)
}

// Fence stops transactions from committing unless they have, and returns the state of each. The INSERT waits for a
// transaction that is writing its marker. The answer counts only once COMMIT has returned.
func (c Conn) Fence(ctx context.Context, ids []string) (map[string]State, error) {
	// Sorted, so that concurrent inserts of overlapping ids cannot deadlock.
	ids = slices.Sorted(slices.Values(ids))
	inserted, err := c.insertFences(ctx, ids)
	if err != nil {
		return nil, err
	}
	if c.Dialect == MySQL {
		// INSERT IGNORE turns other errors into warnings too.
		warnings, err := c.query(ctx, "SHOW WARNINGS")
		if err != nil {
			return nil, err
		}
		for _, warning := range warnings {
			if warning[1] != "1062" {
				return nil, fmt.Errorf("writing a fence caused warning %s: %s", warning[1], warning[2])
			}
		}
	}
	rows, err := c.query(ctx, "SELECT txn_id, state FROM tallymq_txn WHERE txn_id IN ("+repeat("?", len(ids))+
		") ORDER BY txn_id"+c.forUpdate(), withIDs(ids)...)
	if err == nil && inserted == 0 {
		err = c.replicateByFence(ctx)
	}
	states := map[string]State{}
	for _, row := range rows {
		states[row[0]] = State(number(row[1]))
	}
	return states, err
}

func (c Conn) insertFences(ctx context.Context, ids []string) (int64, error) {
	values := "(txn_id, state, created_ms) VALUES " + repeat("(?, 2, "+c.clock()+")", len(ids))
	return c.exec(ctx, c.insertOrIgnore("tallymq_txn", values), withIDs(ids)...)
}

func (c Conn) replicateByFence(ctx context.Context) error {
	unused := []string{RandomID()}
	write := func() error {
		_, err := c.insertFences(ctx, unused)
		return err
	}
	return c.replicateReads(ctx, write, func() error { return c.Delete(ctx, Fence, unused) })
}

// Delete deletes those of up to IDsMax rows that are in a state. It locks no other row.
func (c Conn) Delete(ctx context.Context, state State, ids []string) error {
	sql := c.deleteByKey("tallymq_txn") + " WHERE state = ? AND txn_id IN (" + repeat("?", len(ids)) + ")"
	return c.run(ctx, sql, withIDs(slices.Sorted(slices.Values(ids)), int64(state))...)
}

// Old returns up to IDsMax ids that follow after, of the rows in a state that were created between two times.
func (c Conn) Old(ctx context.Context, state State, after string, sinceMs, beforeMs int64) ([]string, error) {
	return c.column(ctx, "SELECT txn_id FROM tallymq_txn WHERE state = ? AND txn_id > ? AND created_ms >= ? "+
		"AND created_ms < ? ORDER BY txn_id LIMIT ?", int64(state), after, sinceMs, beforeMs, int64(IDsMax))
}

// RandomID returns 32 random hexadecimal digits.
func RandomID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

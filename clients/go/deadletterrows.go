package tallymq

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"tallymq.example/tallymq/internal/tables"
)

// A dead letter has no inbox row. If it returned by itself, as a copy or from a restored cluster, it would be applied
// after later messages of its key. So it leaves two dead-letter rows. The shared row stops its returns, and its own row
// lets a reset deliver it again. See clients/writing-a-client.md.

// The broker recognizes the first two words.
var errRejectedBefore = errors.New("rejected before: it has been a dead letter, and later messages of its key may " +
	"have been applied since")

// unrecordedEnding ends the reason of a dead letter that has no dead-letter rows. The broker recognizes it.
const unrecordedEnding = " (not recorded in the inbox)"

// unrecorded is the failure of such a dead letter.
type unrecorded struct{ error }

func (e unrecorded) Unwrap() error { return e.error }

func (m *Delivery) sharedRowName() string { return cmp.Or(m.outboxID, m.inboxID) }

// ownRowName differs in each epoch of the cluster, and at each site.
func (m *Delivery) ownRowName() string {
	return fmt.Sprintf("%s:%d:%s", m.inboxID, max(m.batch.VisibleTimeMs, m.batch.InheritedTimeMs), m.batch.Origin)
}

// isFinalFailure reports whether the result of an attempt makes the message a dead letter.
func (m *Delivery) isFinalFailure(ctx context.Context, err error) bool {
	return err != nil && !isInconclusive(ctx, err) && (m.LastAttempt || verdictOf(err).deadLetter)
}

// noteDeadLetter stores the dead-letter rows of a message, before it may become a dead letter. It reports false if that
// fails.
func (in *inbox[Tx]) noteDeadLetter(ctx context.Context, m *Delivery) bool {
	if m.FencingToken == 0 {
		return true
	}
	err := in.store.db.own(ctx, func(ctx context.Context, conn tables.Conn) error {
		if isFirst, err := in.insertDeadLetterRow(ctx, conn, m, m.sharedRowName()); !isFirst {
			return err
		}
		_, err := in.insertDeadLetterRow(ctx, conn, m, m.ownRowName())
		if err == nil && m.outboxID != "" && m.batch.ReplayEpoch != 0 {
			// A later copy comes without the replay epoch.
			_, err = in.insertDeadLetterRow(ctx, conn, m, m.causeID)
		}
		return err
	})
	if err != nil && ctx.Err() == nil {
		in.store.client.log.Warn("tallymq: the inbox could not record a dead letter", "id", m.ID, "error", err)
	}
	return err == nil
}

// refuseIfReturned rejects a dead letter that has returned. The message had no inbox row.
func (in *inbox[Tx]) refuseIfReturned(ctx context.Context, conn tables.Conn, m *Delivery) error {
	if m.FencingToken == 0 || m.batch.Redriven || m.outboxID == "" && m.batch.InheritedTimeMs == 0 {
		return nil
	}
	// An insert is the test, because a SELECT would take MySQL's snapshot.
	if isFirst, err := in.insertDeadLetterRow(ctx, conn, m, m.sharedRowName()); isFirst || err != nil {
		return err
	}
	if hasReturned, err := in.insertDeadLetterRow(ctx, conn, m, m.ownRowName()); !hasReturned {
		return err
	}
	return Reject(errRejectedBefore)
}

// insertDeadLetterRow reports whether the row is new.
func (in *inbox[Tx]) insertDeadLetterRow(ctx context.Context, conn tables.Conn, m *Delivery, name string) (bool, error) {
	// Pruning judges a row with a negative offset by its time alone.
	return conn.InsertIfMissing(ctx, in.place, tables.InboxRow{
		ID: digest(name + ":dead"), Queue: int64(m.Queue), Offset: -1, CreatedMs: in.store.client.broker.nowMs(),
	})
}

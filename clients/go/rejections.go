package tallymq

import (
	"context"
	"errors"

	"tallymq.example/tallymq/internal/tables"
)

// A dead letter has no inbox row, so its second copy would be applied after later messages of its key. A dead letter
// therefore leaves rejection rows. The row of its outbox id stops the copies, and the row of its own id lets the
// message itself be delivered again. See clients/writing-a-client.md.

// The broker recognizes the first two words.
var errRejectedBefore = errors.New("rejected before: its first copy became a dead letter, and later messages of its " +
	"key may have been applied")

// mayHaveCopies reports whether a copy of the message would be recognized, and could break its key's order.
func (m *Delivery) mayHaveCopies() bool { return m.FencingToken != 0 && m.outboxID != "" }

// isFinalFailure reports whether the result of an attempt makes the message a dead letter.
func (m *Delivery) isFinalFailure(ctx context.Context, err error) bool {
	return err != nil && !isInconclusive(ctx, err) && (m.LastAttempt || verdictOf(err).deadLetter)
}

// noteDeadLetter stores the rejection rows of a message, before it may become a dead letter.
func (in *inbox[Tx]) noteDeadLetter(ctx context.Context, m *Delivery) {
	if !m.mayHaveCopies() {
		return
	}
	err := in.store.db.own(ctx, func(ctx context.Context, conn tables.Conn) error {
		if isFirst, err := in.insertRejection(ctx, conn, m, m.outboxID); !isFirst {
			return err
		}
		if _, err := in.insertRejection(ctx, conn, m, m.inboxID); err != nil || m.batch.ReplayEpoch == 0 {
			return err
		}
		// A later copy comes without the replay epoch.
		_, err := in.insertRejection(ctx, conn, m, m.causeID)
		return err
	})
	if err != nil && ctx.Err() == nil {
		in.store.client.log.Warn("tallymq: a second copy of a message would be applied, because its rejection was not stored",
			"id", m.ID, "error", err)
	}
}

// refuseIfRejected rejects the copy of a dead letter. The message had no inbox row.
func (in *inbox[Tx]) refuseIfRejected(ctx context.Context, conn tables.Conn, m *Delivery) error {
	if m.firstCopyMs == 0 || !m.mayHaveCopies() {
		return nil
	}
	// An insert is the test, because a SELECT would take MySQL's snapshot.
	if isFirst, err := in.insertRejection(ctx, conn, m, m.outboxID); isFirst || err != nil {
		return err
	}
	if isCopy, err := in.insertRejection(ctx, conn, m, m.inboxID); !isCopy {
		return err
	}
	return Reject(errRejectedBefore)
}

// insertRejection inserts the rejection row of an id, and reports whether it is new.
func (in *inbox[Tx]) insertRejection(ctx context.Context, conn tables.Conn, m *Delivery, id string) (bool, error) {
	// Pruning judges a row with a negative offset by its time alone.
	return conn.InsertIfMissing(ctx, in.place, tables.InboxRow{
		ID: digest(id + ":rejected"), Queue: int64(m.Queue), Offset: -1, CreatedMs: in.store.client.broker.nowMs(),
	})
}

package tallymq

import (
	"context"
	"errors"
	"fmt"

	"tallymq.example/tallymq/internal/tables"
)

// A saga's participant commits the step's barrier, the handler's effect, the inbox row and the reply together.
//
//	no row --action--> done --compensation--> compensated
//	   |                 '----confirmation--> confirmed
//	   |--declined action--> declined
//	   '--compensation--> compensated
//
// The handler runs only on the way into or out of "done". So a compensation that overtakes its action has nothing to
// undo, and a late action or a repeat finds that the barrier has moved on.
//
// A command that proves that the action was done never inserts a row. If it finds none, the database has lost the row.

// participation is a participant's work on one delivery of a command.
type participation struct {
	command
	place tables.Inbox
	// declined is set once the action has been rolled back for good. The next transaction then only records why.
	declined error
	// earlyWatermark is the watermark of the barriers from before the transaction. Only MySQL needs it.
	earlyWatermark string
}

// participate handles a saga's command, and tells the starter if it is declined or becomes a dead letter.
func (in *inbox[Tx]) participate(ctx context.Context, m *Delivery) error {
	command, err := parseCommand(m.Headers)
	if err != nil {
		return Reject(err)
	}
	p := &participation{command: command, place: in.place}
	m.participation = p
	if db := in.store.db; db.dialect == tables.MySQL {
		// The transaction reads the watermark again, and reports any error.
		_ = db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
			p.earlyWatermark, err = conn.BarrierWatermark(ctx, in.place.Group)
			return err
		})
	}
	err = in.apply(ctx, m)
	if verdictOf(err).isDecline && p.Phase == SagaAction {
		p.declined = err
		if err = in.apply(ctx, m); err == nil {
			m.work.span.SetOutcome("Decline")
		}
	}
	if !m.isFinalFailure(ctx, err) || errors.Is(err, errRepairHeld) {
		return err
	}
	return in.giveUp(ctx, m, err)
}

// isInconclusive reports whether an error says nothing about a message, which will be handled again.
func isInconclusive(ctx context.Context, err error) bool {
	var waits *outage
	return ctx.Err() != nil || errors.As(err, &waits) || isBrokerOutage(err) || verdictOf(err).keepsAttempt ||
		errors.Is(err, errStale) || errors.Is(err, ErrClosed)
}

// giveUp answers a command that has failed for good, and returns the outcome of its message. That is a rejection even
// after the last attempt, because the group's retry policy may have changed since the delivery.
func (in *inbox[Tx]) giveUp(ctx context.Context, m *Delivery, failure error) error {
	p := m.participation
	client := in.store.client
	log := client.log.With("topic", m.Topic, "group", m.group, "id", m.ID)
	// Only an action can be declined. A compensation or a confirmation must stay able to run.
	if p.Phase == SagaAction && !errors.Is(failure, errPartlyApplied) {
		p.declined = failure
		err := in.apply(ctx, m)
		if err == nil {
			return Reject(failure)
		}
		if isInconclusive(ctx, err) || errors.Is(err, errRepairHeld) {
			return err
		}
		log.WarnContext(ctx, "tallymq: the failure of a saga's action cannot be recorded", "error", err)
	}
	if _, err := client.publish(ctx, p.reply(stepFailed, reasonOf(failure)), nil); err != nil {
		log.WarnContext(ctx, "tallymq: the failure of a saga's command cannot be reported", "error", err)
	}
	return Reject(failure)
}

// answer moves the barrier, calls the handler if the barrier allows that, and adds the reply to the transaction.
func (p *participation) answer(ctx context.Context, conn tables.Conn, out *Out, callHandler func() error) error {
	var runsHandler, isNew bool
	err := conn.Bounded(ctx, func() (err error) {
		runsHandler, isNew, err = p.moveBarrier(ctx, conn)
		return err
	})
	if err != nil {
		return barrierError(err)
	}
	// On MySQL, a plain read would take the handler's snapshot, and a locking read would lock the gap into which all new
	// steps are inserted. So the handler relies on the early watermark, and the exact check follows it.
	checksLast := conn.Dialect == tables.MySQL && runsHandler && p.step >= p.earlyWatermark
	if isNew && !checksLast {
		err = p.refuseIfPruned(ctx, conn)
	}
	if err != nil {
		return err
	}
	if !runsHandler {
		return p.replyFromBarrier(ctx, conn, out)
	}
	err = callHandler()
	if err == nil && isNew && checksLast {
		err = p.refuseIfPruned(ctx, conn)
	}
	result := string(out.SagaResult())
	if err == nil && result != "" {
		err = barrierError(conn.StoreResult(ctx, p.step, result))
	}
	if err != nil {
		return err
	}
	return out.addReply(p.reply(stateAfter[p.Phase], result))
}

// moveBarrier reports whether the handler must run, and whether the step had no barrier.
func (p *participation) moveBarrier(ctx context.Context, conn tables.Conn) (runsHandler, isNew bool, err error) {
	next := tables.Barrier{Step: p.step, State: stateAfter[p.Phase]}
	if p.declined != nil {
		next.State = stepDeclined
		next.Detail = reasonOf(p.declined)
	}
	if !p.needsBarrier() {
		isNew, err = conn.InsertBarrier(ctx, p.place, next)
	}
	if err != nil || isNew || p.Phase == SagaAction {
		return isNew && next.State == stepDone, isNew, err
	}
	runsHandler, err = conn.MoveBarrier(ctx, p.step, stepDone, next.State)
	return runsHandler, false, err
}

// refuseIfPruned rejects the command of a step that had no barrier, if it may have lost the barrier to pruning.
func (p *participation) refuseIfPruned(ctx context.Context, conn tables.Conn) error {
	watermark, err := conn.BarrierWatermark(ctx, p.place.Group)
	if p.step < watermark {
		return Reject(fmt.Errorf("barrier pruned: it is unknown whether the step %s has run", p.step))
	}
	return barrierError(err)
}

// replyFromBarrier answers a command whose handler has not run.
func (p *participation) replyFromBarrier(ctx context.Context, conn tables.Conn, out *Out) error {
	barrier, found, err := conn.ReadBarrier(ctx, p.step)
	if err != nil {
		return barrierError(err)
	}
	if !found {
		if err := p.refuseIfPruned(ctx, conn); err != nil {
			return err
		}
		return Reject(fmt.Errorf("barrier missing: the action was done, but tallymq_barrier has no row with step_id %s; "+
			"if the step has moved, copy the rows of consumer_group %s from its old database; "+
			"after a restore, repair the action's topic; then retry the saga, or redrive this command",
			p.step, p.place.Group))
	}
	return out.addReply(p.reply(barrier.State, barrier.Detail))
}

// barrierError explains the error of a statement on the barriers. A command waits while rows may be hidden from it.
func barrierError(err error) error {
	if errors.Is(err, tables.ErrUnreadable) {
		return &outage{cause: err}
	}
	return explain(err)
}

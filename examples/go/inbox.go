package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	tally "example.com/tallymq/tallymqv1"
)

const (
	insertInbox = `INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
		VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING`
	lockKey = `INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms)
		VALUES ($1, $2, $3, $4, $5, EXTRACT(EPOCH FROM clock_timestamp()) * 1000)
		ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, changed_ms = excluded.changed_ms
		WHERE excluded.token > tallymq_turn.token`
	selectNewer = `SELECT 1 FROM tallymq_turn
		WHERE consumer_group = $1 AND topic = $2 AND turn IN ($3, 'queue ' || CAST($4 AS integer)) AND token > $5`
	renewInbox = `UPDATE tallymq_inbox SET created_ms = GREATEST(created_ms, $1)
		WHERE consumer_group = $2 AND message_id IN ($3, $4)`
	selectHorizon = `SELECT CASE WHEN row_security_active('tallymq_pruned') THEN 'hidden'
		WHEN COUNT(*) > 0 THEN 'pruned' ELSE 'kept' END
		FROM tallymq_pruned WHERE consumer_group = $1 AND topic = $2 AND queue = $3 AND before_ms > $4`
)

// A redrive recognizes this reason.
var errPruned = errors.New("inbox pruned")

// inbox follows docs/guides/receiving-contract.md. It suits any application.
type inbox struct {
	db           *pgxpool.Pool
	broker       tally.BrokerClient
	topic, group string
	leaseMs      uint32
	handle       func(context.Context, pgx.Tx, *tally.ReceivedMessage) error
}

// receive waits for a message and applies it, unless the group has done so before.
func (in inbox) receive(ctx context.Context) error {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	request := &tally.ReceiveRequest{Topic: in.topic, ConsumerGroup: in.group, WaitMs: 20_000, LeaseMs: in.leaseMs}
	reply, err := in.broker.Receive(call, request)
	if err != nil || len(reply.Messages) == 0 {
		return err
	}
	message := reply.Messages[0]
	receipts := []string{message.Receipt}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go in.keepLease(ctx, receipts)

	outcome := "duplicate"
	// pgx reports a COMMIT that has rolled back as an error.
	err = pgx.BeginTxFunc(ctx, in.db, readCommitted, func(tx pgx.Tx) error {
		if isNew, err := in.claim(ctx, tx, message); err != nil || !isNew {
			return err
		}
		if err := in.admit(ctx, tx, message); err != nil {
			return err
		}
		outcome = "applied"
		return in.handle(ctx, tx, message)
	})
	call, cancel = context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err != nil {
		if message.FencingToken != 0 {
			_, _ = in.db.Exec(call, lockKey, in.keyOf(message)...) // A failed attempt fences earlier ones too.
		}
		nack := &tally.NackRequest{Receipts: receipts, Reason: err.Error(), DeadLetter: errors.Is(err, errPruned)}
		fmt.Println("failed", message.Id, err)
		_, err = in.broker.Nack(call, nack)
		return err
	}
	fmt.Println(outcome, message.Id)
	_, err = in.broker.Ack(call, &tally.AckRequest{Receipts: receipts})
	return err
}

// keepLease extends the lease until the context ends.
func (in inbox) keepLease(ctx context.Context, receipts []string) {
	third := time.Duration(in.leaseMs) * time.Millisecond / 3
	for ticks := time.Tick(third); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			call, cancel := context.WithTimeout(ctx, third)
			_, _ = in.broker.Extend(call, &tally.ExtendLeaseRequest{Receipts: receipts, LeaseMs: in.leaseMs})
			cancel()
		}
	}
}

// claim inserts the inbox rows, and returns false for a duplicate.
func (in inbox) claim(ctx context.Context, tx pgx.Tx, message *tally.ReceivedMessage) (isNew bool, err error) {
	isNew = true
	for _, id := range []string{message.InboxId, message.OutboxId} {
		if id == "" {
			continue
		}
		inserted, err := tx.Exec(ctx, insertInbox, in.group, id, message.Topic, message.Queue, message.Offset)
		if err != nil {
			return false, err
		}
		isNew = isNew && inserted.RowsAffected() == 1
	}
	if !isNew {
		// Only after a write does COMMIT wait for a synchronous replica.
		timeMs := max(message.VisibleTimeMs, message.ReplayEpoch)
		_, err = tx.Exec(ctx, renewInbox, timeMs, in.group, message.InboxId, message.OutboxId)
	}
	return isNew, err
}

// admit locks the key, and fails if the delivery is stale or its inbox row may have been pruned.
func (in inbox) admit(ctx context.Context, tx pgx.Tx, message *tally.ReceivedMessage) error {
	if message.FencingToken != 0 {
		if _, err := tx.Exec(ctx, lockKey, in.keyOf(message)...); err != nil {
			return err
		}
		if newer, err := tx.Exec(ctx, selectNewer, in.keyOf(message)...); err != nil {
			return err
		} else if newer.RowsAffected() > 0 {
			return errors.New("stale delivery: a later one of this key came first")
		}
	}
	var horizon string
	firstTime := max(cmp.Or(message.FirstCopyTimeMs, message.VisibleTimeMs), message.ReplayEpoch)
	err := tx.QueryRow(ctx, selectHorizon, in.group, message.Topic, message.Queue, firstTime).Scan(&horizon)
	switch horizon {
	case "pruned":
		return errPruned
	case "hidden":
		return errors.New("row-level security may hide the horizon")
	}
	return err
}

func (in inbox) keyOf(message *tally.ReceivedMessage) []any {
	return []any{in.group, message.Topic, message.KeyHash, message.Queue, message.FencingToken}
}

package main

import (
	"context"
	"fmt"
	"log"

	"github.com/jackc/pgx/v5"

	tally "example.com/tallymq/tallymqv1"
)

const (
	limitWait   = `SET LOCAL lock_timeout = '1s'`
	insertFence = `INSERT INTO tallymq_txn (txn_id, state, created_ms)
		VALUES ($1, 2, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING`
	selectState = `SELECT state FROM tallymq_txn WHERE txn_id = $1 FOR UPDATE`
	rewriteRow  = `UPDATE tallymq_txn SET state = state WHERE txn_id = $1`

	stateCommitted = 1
	stateFenced    = 2
)

var readCommitted = pgx.TxOptions{IsoLevel: pgx.ReadCommitted}

// answerChecks decides the group's transactions in doubt until the stream breaks. It suits any application.
func (b bank) answerChecks(ctx context.Context) error {
	checks, err := b.broker.Checks(ctx, &tally.ChecksRequest{ProducerGroup: producerGroup})
	if err != nil {
		return err
	}
	for {
		check, err := checks.Recv()
		if err != nil {
			return err
		}
		if err := b.answer(ctx, check); err != nil {
			log.Printf("undecided %s: %v", check.Id, err) // The broker will ask again.
		}
	}
}

func (b bank) answer(ctx context.Context, check *tally.TransactionCheck) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var state int
	err := pgx.BeginTxFunc(ctx, b.db, readCommitted, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, limitWait); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, insertFence, check.Id); err != nil {
			return err
		}
		if err := tx.QueryRow(ctx, selectState, check.Id).Scan(&state); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, rewriteRow, check.Id) // Only after a write does COMMIT wait for a synchronous replica.
		return err
	})
	if err != nil {
		return err
	}
	end := &tally.EndTransactionRequest{TransactionId: check.TransactionId}
	switch state {
	case stateCommitted:
		fmt.Println("commit", check.Id)
		err = b.commit(ctx, end, check.Id)
	case stateFenced:
		fmt.Println("rollback", check.Id)
		_, err = b.broker.Rollback(ctx, end)
	}
	return err
}

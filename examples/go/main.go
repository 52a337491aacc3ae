// A bank on PostgreSQL that sends and receives transfers through TallyMQ. See docs/guides/go.md.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallypgx"
)

// workers is how many transfers are credited at once.
const workers = 4

type transfer struct {
	To     string `json:"to"`
	Amount int64  `json:"amount"`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string) error {
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	// Each worker takes a connection, and the store leaves one more free. pgx's default can be as low as four.
	config.MaxConns = max(config.MaxConns, workers+1)
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return err
	}
	defer pool.Close()
	client, err := tallymq.NewClient(tallymq.Config{
		Nodes:          []string{cmp.Or(os.Getenv("TALLYMQ_SERVER"), "127.0.0.1:7070")},
		Service:        "bank",
		Topics:         map[string]tallymq.TopicOptions{"transfers": {OrderedByKey: true}},
		CircuitBreaker: true,
	})
	if err != nil {
		return err
	}
	defer client.Close(context.Background())
	store, err := tallypgx.New(client, pool)
	if err != nil {
		return err
	}
	if err := store.Migrate(ctx); err != nil {
		return err
	}

	switch {
	case len(args) == 4 && args[0] == "send":
		amount, err := strconv.ParseInt(args[3], 10, 64)
		if err != nil || amount <= 0 {
			return errors.New("the amount must be a positive whole number")
		}
		return send(ctx, store, args[1], transfer{To: args[2], Amount: amount})
	case len(args) == 1 && args[0] == "receive":
		store.Handle("transfers", tallymq.HandlerOptions{Workers: workers, Timeout: time.Minute}, credit)
		return store.Run(ctx)
	}
	return errors.New("usage: bank send FROM TO AMOUNT | receive")
}

// send debits an account and sends the transfer. Both happen, or neither.
func send(ctx context.Context, store *tallypgx.Store, from string, t transfer) error {
	return store.Transact(ctx, func(tx pgx.Tx, out *tallymq.Out) error {
		if err := addToBalance(ctx, tx, from, -t.Amount); err != nil {
			return err
		}
		return out.PublishJSON("transfers", t.To, t)
	})
}

// credit applies a transfer. It commits once, however often the message is delivered.
func credit(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
	var t transfer
	if err := json.Unmarshal(m.Body, &t); err != nil {
		// This is retried, because a newer release may be able to read it. The parser's text may quote the body.
		return fmt.Errorf("the body is no transfer: %T", err)
	}
	log.Printf("crediting %d to %s, message %s", t.Amount, t.To, m.ID)
	return addToBalance(ctx, tx, t.To, t.Amount)
}

func addToBalance(ctx context.Context, tx pgx.Tx, account string, amount int64) error {
	updated, err := tx.Exec(ctx, `UPDATE account SET balance = balance + $1 WHERE id = $2`, amount, account)
	if err == nil && updated.RowsAffected() == 0 {
		return fmt.Errorf("there is no account %q", account)
	}
	return err
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallypgx"
)

// accounts is the number of rows that benchmarks/transfers creates.
const accounts = 10_000

type transfer struct {
	To int `json:"to"`
}

// withStore calls use with a store whose pool has a connection for each goroutine, and one for the store's own work.
func withStore(ctx context.Context, service string, use func(*tallypgx.Store) error) error {
	config, err := pgxpool.ParseConfig(*database)
	if err != nil {
		return err
	}
	config.MaxConns = int32(*inFlight + 1)
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return err
	}
	defer pool.Close()
	client, err := connect(*address, service)
	if err != nil {
		return err
	}
	defer client.Close(context.Background())
	store, err := tallypgx.New(client, pool)
	if err != nil {
		return err
	}
	return use(store)
}

// debit reads a number of seconds from each line of stdin, sends transfers for that long, and prints the seconds that
// each transfer took as one line of JSON.
func debit(ctx context.Context) error {
	return withStore(ctx, "source", func(store *tallypgx.Store) error {
		for {
			var seconds float64
			if _, err := fmt.Scanln(&seconds); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			work := func(ctx context.Context) error { return send(ctx, store) }
			latencies, err := offer(ctx, time.Duration(seconds*float64(time.Second)), work)
			if err != nil {
				return err
			}
			taken := make([]float64, len(latencies))
			for i, latency := range latencies {
				taken[i] = latency.Seconds()
			}
			if err := json.NewEncoder(os.Stdout).Encode(taken); err != nil {
				return err
			}
		}
	})
}

func send(ctx context.Context, store *tallypgx.Store) error {
	account := rand.N(accounts)
	body, err := json.Marshal(transfer{To: account})
	if err != nil {
		return err
	}
	return store.Transact(ctx, func(tx pgx.Tx, out *tallymq.Out) error {
		if _, err := tx.Exec(ctx, "UPDATE account SET balance = balance - 1 WHERE id = $1", account); err != nil {
			return err
		}
		return out.Publish(tallymq.Message{Topic: *topic, Key: strconv.Itoa(account), Body: body})
	})
}

// credit applies transfers until stdin is closed.
func credit(ctx context.Context) error {
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	return withStore(ctx, "target", func(store *tallypgx.Store) error {
		store.Handle(*topic, tallymq.HandlerOptions{Workers: *inFlight}, receive)
		return store.Run(running)
	})
}

func receive(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
	var t transfer
	if err := json.Unmarshal(m.Body, &t); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, "UPDATE account SET balance = balance + 1 WHERE id = $1", t.To)
	return err
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"strings"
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

// run is a Run of benchmarks/transfers/job.py.
type run struct {
	seconds       float64
	callers       int
	payees        int
	isIndependent bool
	topics        string
}

// withStore calls use with a store whose pool has a connection for each goroutine, and one for the store's own work.
func withStore(ctx context.Context, options tallymq.Config, use func(*tallypgx.Store, *pgxpool.Pool) error) error {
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
	options.Nodes = strings.Split(*address, ",")
	client, err := newClient(options)
	if err != nil {
		return err
	}
	defer client.Close(context.Background())
	store, err := tallypgx.New(client, pool)
	if err != nil {
		return err
	}
	return use(store, pool)
}

// transactor commits a debit together with its messages.
type transactor func(ctx context.Context, debit func(pgx.Tx) error, messages []tallymq.Message) error

// debit sends transfers with half messages.
func debit(ctx context.Context) error {
	options := tallymq.Config{Service: *topic + "-send"}
	return withStore(ctx, options, func(usual *tallypgx.Store, _ *pgxpool.Pool) error {
		// By name, because this program is also built with libraries that lack the option.
		option := reflect.ValueOf(&options).Elem().FieldByName("IndependentHalves")
		if !option.IsValid() {
			return serveRuns(ctx, withHalves(usual), nil)
		}
		option.SetBool(true)
		return withStore(ctx, options, func(independent *tallypgx.Store, _ *pgxpool.Pool) error {
			return serveRuns(ctx, withHalves(usual), withHalves(independent))
		})
	})
}

func withHalves(store *tallypgx.Store) transactor {
	return func(ctx context.Context, debit func(pgx.Tx) error, messages []tallymq.Message) error {
		return store.Transact(ctx, func(tx pgx.Tx, out *tallymq.Out) error {
			if err := debit(tx); err != nil {
				return err
			}
			for _, message := range messages {
				if err := out.Publish(message); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

// enqueue sends transfers through `tallymq relay --group relayed`.
func enqueue(ctx context.Context) error {
	return withStore(ctx, tallymq.Config{Service: "relayed"}, func(store *tallypgx.Store, pool *pgxpool.Pool) error {
		return serveRuns(ctx, func(ctx context.Context, debit func(pgx.Tx) error, messages []tallymq.Message) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				if err := debit(tx); err != nil {
					return err
				}
				return store.Enqueue(ctx, tx, messages...)
			})
		}, nil)
	})
}

// serveRuns reads a run from each line of stdin, and answers with the seconds that each transfer took, as JSON.
func serveRuns(ctx context.Context, usual, independent transactor) error {
	for {
		var r run
		if _, err := fmt.Scanln(&r.seconds, &r.callers, &r.payees, &r.isIndependent, &r.topics); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		commit := usual
		if r.isIndependent {
			commit = independent
		}
		if commit == nil {
			return errors.New("this sender has no option IndependentHalves")
		}
		work := func(ctx context.Context) error { return send(ctx, commit, r) }
		latencies, err := offer(ctx, r.callers, time.Duration(r.seconds*float64(time.Second)), work)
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
}

func send(ctx context.Context, commit transactor, r run) error {
	payer := rand.N(accounts)
	payee := payer % r.payees
	body, err := json.Marshal(transfer{To: payee})
	if err != nil {
		return err
	}
	var messages []tallymq.Message
	for name := range strings.SplitSeq(r.topics, ",") {
		messages = append(messages, tallymq.Message{Topic: name, Key: strconv.Itoa(payee), Body: body})
	}
	return commit(ctx, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE account SET balance = balance - 1 WHERE id = $1", payer)
		return err
	}, messages)
}

// credit applies transfers until stdin is closed.
func credit(ctx context.Context) error {
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	return withStore(ctx, tallymq.Config{Service: "target"}, func(store *tallypgx.Store, _ *pgxpool.Pool) error {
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

// A bank on PostgreSQL that sends and receives transfers through TallyMQ. See docs/guides/other-languages.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	tally "example.com/tallymq/tallymqv1"
)

const (
	topic         = "transfers"
	producerGroup = "bank-a"
	consumerGroup = "bank-b"
	callTimeout   = 30 * time.Second
)

type bank struct {
	db     *pgxpool.Pool
	broker tally.BrokerClient
}

type transfer struct {
	To     string `json:"to"`
	Amount int64  `json:"amount"`
}

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string) error {
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer db.Close()
	connection, err := grpc.NewClient(cmp.Or(os.Getenv("TALLYMQ_SERVER"), "127.0.0.1:7070"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second}))
	if err != nil {
		return err
	}
	defer connection.Close()
	b := bank{db, tally.NewBrokerClient(connection)}

	switch {
	case len(args) == 4 && args[0] == "send":
		amount, err := strconv.ParseInt(args[3], 10, 64)
		if err != nil || amount <= 0 {
			return errors.New("the amount must be a positive whole number")
		}
		return b.send(ctx, args[1], transfer{To: args[2], Amount: amount})
	case len(args) == 1 && args[0] == "check":
		forever(ctx, b.answerChecks)
	case len(args) == 1 && args[0] == "receive":
		leaseMs, err := strconv.ParseUint(cmp.Or(os.Getenv("LEASE_MS"), "30000"), 10, 32)
		if err != nil {
			return err
		}
		forever(ctx, inbox{db, b.broker, topic, consumerGroup, uint32(leaseMs), credit}.receive)
	}
	return errors.New("usage: bank send FROM TO AMOUNT | check | receive")
}

// forever repeats a step, with a pause after each failure.
func forever(ctx context.Context, step func(context.Context) error) {
	for {
		if err := step(ctx); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

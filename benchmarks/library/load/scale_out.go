package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"

	"tallymq.example/tallymq"
)

var (
	keyed    = flag.Bool("keyed", false, "give each message a random key")
	consumed = flag.Bool("consumed", false, "let each client consume too")
)

// scaleOut deals the clients out to the clusters, whose addresses are separated by spaces, and measures transactions.
func scaleOut(ctx context.Context) error {
	slog.SetLogLoggerLevel(slog.LevelError)
	clusters := strings.Fields(*address)
	handled := make([]chan struct{}, len(clusters))
	for number := range handled {
		handled[number] = make(chan struct{}, *inFlight)
	}
	var works []operation
	for number := range *clients {
		cluster := number % len(clusters)
		client, err := connect(clusters[cluster], "bench")
		if err != nil {
			return err
		}
		if *consumed {
			go signalDeliveries(ctx, client, handled[cluster])
		}
		works = append(works, roundTrip(client, handled[cluster]))
	}
	return measure(ctx, works)
}

// roundTrip returns a transaction. With consumers, it ends only when a message of its cluster has been handled, so that
// the rate is one that the consumers keep up with.
func roundTrip(client *tallymq.Client, handled <-chan struct{}) operation {
	body := randomBody()
	return func(ctx context.Context) error {
		message := tallymq.Message{Topic: *topic, Body: body}
		if *keyed {
			message.Key = strconv.FormatUint(rand.Uint64(), 16)
		}
		err := transact(ctx, client, message)
		if err == nil && *consumed {
			<-handled
		}
		return err
	}
}

func signalDeliveries(ctx context.Context, client *tallymq.Client, handled chan<- struct{}) {
	options := tallymq.HandlerOptions{Name: "count", Workers: max(*inFlight / *clients, 1)}
	log.Fatal(client.Consume(ctx, *topic, options, func(context.Context, *tallymq.Delivery) error {
		handled <- struct{}{}
		return nil
	}))
}

package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"tallymq.example/tallymq"
)

var (
	services   = flag.Int("services", 20, "the services of a fleet; each consumes the topic of its name")
	connecting = flag.Int("connecting", 1, "how many clients of a fleet connect at a time")
	interval   = flag.Duration("interval", 20*time.Millisecond, "the time between a fleet's transactions; 0 for none")
)

// fleet connects clients that each consume a topic, answer checks and send one transaction. Random ones then go on
// sending, until the process is killed. Each line of output is an event, a topic and the Unix time in milliseconds.
func fleet(ctx context.Context) error {
	slog.SetLogLoggerLevel(slog.LevelError)
	members := make([]*tallymq.Client, *clients)
	var starting errgroup.Group
	starting.SetLimit(*connecting)
	for number := range members {
		starting.Go(func() (err error) {
			if members[number], err = connect(*address, serviceOf(number)); err == nil {
				go consume(ctx, members[number], serviceOf(number))
				sendTo(ctx, members[number], serviceOf(number+1))
			}
			return err
		})
	}
	if err := starting.Wait(); err != nil {
		return err
	}
	report("ready", "-")
	// The services take turns, so that every shard gets messages at a steady rate.
	turn := 0
	for range time.Tick(*interval) {
		turn = (turn + 1) % *services
		number := turn + *services*rand.N(len(members) / *services)
		go sendTo(ctx, members[number], serviceOf(number+1))
	}
	return nil
}

func serviceOf(client int) string { return fmt.Sprint("service-", client%*services) }

func report(event, topic string) { fmt.Println(event, topic, time.Now().UnixMilli()) }

func sendTo(ctx context.Context, client *tallymq.Client, topic string) {
	if err := transact(ctx, client, tallymq.Message{Topic: topic, Body: randomBody()}); err != nil {
		log.Print(err)
		report("failed", topic)
	}
}

func consume(ctx context.Context, client *tallymq.Client, topic string) {
	log.Fatal(client.Consume(ctx, topic, tallymq.HandlerOptions{Name: "count"}, func(context.Context, *tallymq.Delivery) error {
		report("handled", topic)
		return nil
	}))
}

package main

import (
	"cmp"
	"context"
	"strings"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/load"
)

// This file is left out of a build with an earlier library that lacks the package.
func init() {
	kinds["pipelined"] = func(ctx context.Context) error { return pipelined(ctx, false) }
	kinds["pipelined-consumed"] = func(ctx context.Context) error { return pipelined(ctx, true) }
}

// pipelined measures the committed transactions of package load, and then checks the topic's messages.
//
// With isConsumed, a round ends only once its messages have been consumed, so no backlog can grow. Otherwise the
// consumers start after the measurement.
func pipelined(ctx context.Context, isConsumed bool) error {
	generator, err := load.New(*topic, randomBody())
	if err != nil {
		return err
	}
	sender, err := connect(*address, "bench")
	if err != nil {
		return err
	}
	defer sender.Close(ctx)
	receiver, err := newClient(tallymq.Config{Nodes: strings.Split(*address, ","), Service: "bench-" + *topic})
	if err != nil {
		return err
	}
	defer receiver.Close(ctx)
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	consume := func() { stop(generator.Consume(ctx, receiver)) }
	if isConsumed {
		go consume()
	}
	err = measureBy(ctx, max(*inFlight/load.RoundSize, 1), load.Committed, func(ctx context.Context) error {
		round, err := generator.Send(ctx, sender)
		if err != nil || !isConsumed {
			return err
		}
		return generator.Await(ctx, round)
	})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	if !isConsumed {
		go consume()
	}
	return generator.Check(ctx)
}

package main

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const jetStreamTimeout = time.Minute

// publishToJetStream is the rival of publish. Each goroutine waits for the acknowledgement of each message, from a
// stream with three replicas on disk. The messages have no ids, so the servers do not look for duplicates.
func publishToJetStream(ctx context.Context) error {
	leader, err := createStream(ctx)
	if err != nil {
		return err
	}
	body := randomBody()
	var sent atomic.Uint64
	var works []operation
	var client jetstream.JetStream
	for range *clients {
		// A connection to the stream's leader saves each message a hop.
		conn, err := nats.Connect(leader)
		if err != nil {
			return err
		}
		defer conn.Close()
		client, err = jetstream.New(conn, jetstream.WithPublishAsyncMaxPending(2**inFlight),
			jetstream.WithPublishAsyncTimeout(jetStreamTimeout))
		if err != nil {
			return err
		}
		works = append(works, publisher(client, body, &sent))
	}
	if err := measure(ctx, works); err != nil {
		return err
	}
	stream, err := client.Stream(ctx, *topic)
	if err == nil && stream.CachedInfo().State.Msgs != sent.Load() {
		return fmt.Errorf("%d messages were acknowledged, and the stream has %d", sent.Load(), stream.CachedInfo().State.Msgs)
	}
	return err
}

// publisher returns the operation that publishes a body, and counts it once it is acknowledged.
func publisher(client jetstream.JetStream, body []byte, sent *atomic.Uint64) operation {
	return func(context.Context) error {
		reply, err := client.PublishAsync(*topic, body)
		if err != nil {
			return err
		}
		select {
		case <-reply.Ok():
			sent.Add(1)
			return nil
		case err := <-reply.Err():
			return err
		}
	}
}

// createStream waits for the servers, creates the stream, and returns the address of its leader. Each server is named
// after its port.
func createStream(ctx context.Context) (string, error) {
	conn, err := nats.Connect(*address, nats.RetryOnFailedConnect(true), nats.ReconnectWait(100*time.Millisecond),
		nats.MaxReconnects(-1))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	client, err := jetstream.New(conn, jetstream.WithDefaultTimeout(time.Second))
	if err != nil {
		return "", err
	}
	config := jetstream.StreamConfig{Name: *topic, Storage: jetstream.FileStorage, Replicas: 3}
	for deadline := time.Now().Add(jetStreamTimeout); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		var stream jetstream.Stream
		if stream, err = client.CreateStream(ctx, config); err != nil {
			continue
		}
		for server := range strings.SplitSeq(*address, ",") {
			if strings.HasSuffix(server, ":"+stream.CachedInfo().Cluster.Leader) {
				return server, nil
			}
		}
	}
	return "", fmt.Errorf("the stream has no leader; the last error was: %v", err)
}

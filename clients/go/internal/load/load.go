// Package load generates transactions without a goroutine for each, and checks what consumers get of them.
//
// A goroutine costs more CPU time than three nodes spend on a small transaction, so ordinary callers hide what the
// nodes can carry.
package load

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/pipeline"
)

const (
	// RoundSize is the number of transactions that one call of Send runs. Each has its own half message and decision.
	RoundSize = 512
	// Committed is how many of them commit. The others roll back.
	Committed     = RoundSize - RoundSize/rollbackEvery
	rollbackEvery = 64
	// numberBytes is the size of the transaction's number, with which a body begins.
	numberBytes = 8
	// consumers is enough for 16,384 messages in flight, since one asks a node for at most 1,024.
	consumers = 16
	// patience is how long the messages of a round may take to arrive.
	patience = time.Minute
)

func commits(number uint64) bool { return number%rollbackEvery != rollbackEvery-1 }

// place is where a message is stored. A delivery may be repeated, so only a second place shows a duplicate.
type place struct {
	queue  int
	offset uint64
}

// Round is the transactions of one call of Send.
type Round struct {
	first uint64
	// arrived is closed once each committed message has been consumed.
	arrived chan struct{}
	// Generator.mu guards these.
	places     [RoundSize]place
	isConsumed [RoundSize]bool
	consumed   int
}

// Generator sends numbered transactions to an empty topic. Several goroutines may use it.
type Generator struct {
	topic    string
	body     []byte
	patience time.Duration

	mu     sync.Mutex
	rounds []*Round
	// wrong is the first message that should not have arrived.
	wrong error
}

// New returns a generator of messages that have this body, except for its first 8 bytes.
func New(topic string, body []byte) (*Generator, error) {
	if len(body) < numberBytes {
		return nil, fmt.Errorf("a body needs %d bytes for its number", numberBytes)
	}
	return &Generator{topic: topic, body: body, patience: patience}, nil
}

func (g *Generator) newRound() *Round {
	g.mu.Lock()
	defer g.mu.Unlock()
	round := &Round{first: uint64(len(g.rounds)) * RoundSize, arrived: make(chan struct{})}
	g.rounds = append(g.rounds, round)
	return round
}

// Send runs a round of transactions, and returns once the broker has stored all their decisions.
func (g *Generator) Send(ctx context.Context, client *tallymq.Client) (*Round, error) {
	round := g.newRound()
	transactions := make([]pipeline.Transaction, 0, RoundSize)
	number := round.first
	for body := range slices.Chunk(slices.Repeat(g.body, RoundSize), len(g.body)) {
		binary.BigEndian.PutUint64(body, number)
		transactions = append(transactions, pipeline.Transaction{Body: body, Commit: commits(number)})
		number++
	}
	return round, pipeline.Run(ctx, client, g.topic, transactions)
}

// Consume notes the topic's messages until ctx ends.
func (g *Generator) Consume(ctx context.Context, client *tallymq.Client) error {
	group, ctx := errgroup.WithContext(ctx)
	for range consumers {
		group.Go(func() error {
			return client.Consume(ctx, g.topic, tallymq.HandlerOptions{}, func(_ context.Context, m *tallymq.Delivery) error {
				g.note(m.Body, place{m.Queue, m.Offset})
				return nil
			})
		})
	}
	return group.Wait()
}

func (g *Generator) note(body []byte, at place) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.count(body, at); err != nil && g.wrong == nil {
		g.wrong = fmt.Errorf("queue %d, offset %d: %w", at.queue, at.offset, err)
	}
}

// count adds a message to its round, unless it is wrong. The caller holds g.mu.
func (g *Generator) count(body []byte, at place) error {
	if len(body) != len(g.body) || !slices.Equal(body[numberBytes:], g.body[numberBytes:]) {
		return errors.New("this body was never sent")
	}
	number := binary.BigEndian.Uint64(body)
	if number/RoundSize >= uint64(len(g.rounds)) {
		return fmt.Errorf("transaction %d was never sent", number)
	}
	round := g.rounds[number/RoundSize]
	index := number % RoundSize
	switch {
	case !commits(number):
		return fmt.Errorf("transaction %d was rolled back", number)
	case !round.isConsumed[index]:
		round.isConsumed[index] = true
		round.places[index] = at
		if round.consumed++; round.consumed == Committed {
			close(round.arrived)
		}
	case round.places[index] != at:
		return fmt.Errorf("transaction %d is stored twice", number)
	}
	return nil
}

// Await waits until Consume has had each committed message of a round.
func (g *Generator) Await(ctx context.Context, round *Round) error {
	select {
	case <-round.arrived:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(g.patience):
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for index, isConsumed := range round.isConsumed {
		if number := round.first + uint64(index); commits(number) && !isConsumed {
			return fmt.Errorf("transaction %d has committed, but its message is missing", number)
		}
	}
	return nil
}

// Check waits until Consume has had each committed message, and returns an error if it has had any other. Call it after
// the last Send.
//
// A wrong message could also lie behind the last right one. So the caller must check that the topic has only as many
// messages as were committed.
func (g *Generator) Check(ctx context.Context) error {
	for _, round := range g.rounds {
		if err := g.Await(ctx, round); err != nil {
			return err
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.wrong
}

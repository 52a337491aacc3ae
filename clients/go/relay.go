package tallymq

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

// relayLookInterval is the time between two looks at the outbox. A relay takes over from a dead one in less.
const relayLookInterval = 15 * time.Second

// readyForOutbox gives a record the id by which an inbox recognizes it if the database forgets that it was sent.
func (c *Client) readyForOutbox(message *Message, record *pb.Record) error {
	// The broker would refuse this too, but it sees an outbox row only after the row has committed.
	if message.Key == "" && c.config.Topics[message.Topic].OrderedByKey {
		return fmt.Errorf("%w for the topic %q: the topic is ordered by key, so a message needs a Key", ErrInvalidMessage, message.Topic)
	}
	addHeader(record, outboxHeader, tables.RandomID()[:16]+contentHash(message.Topic, record))
	if !hasSpace(record, 0, 0) {
		return fmt.Errorf("%w: a message in the outbox needs space for one more header of 46 bytes", ErrInvalidMessage)
	}
	return nil
}

// enqueue inserts messages into the outbox, through a transaction of the application.
func (db *database) enqueue(ctx context.Context, conn tables.Conn, messages []outgoing) error {
	rows := make([]tables.OutboxRow, len(messages))
	for i, message := range messages {
		rows[i] = tables.OutboxRow{
			Group:          db.client.config.Service,
			Topic:          message.topic,
			Key:            message.key,
			Record:         message.record,
			DeliveryTimeMs: message.deliveryTimeMs,
			CreatedMs:      time.Now().UnixMilli(),
		}
	}
	return explain(conn.Enqueue(ctx, rows))
}

// relayWatch notices outbox rows that no relay ships. It compares two looks, and so needs no clock.
type relayWatch struct {
	startOnce sync.Once
	// command and last belong to the loop.
	command string
	last    tables.Backlog
	// problem is nil unless the latest look has found unshipped rows.
	problem atomic.Pointer[string]
}

// watchRelay starts the loop, unless it runs already.
func (db *database) watchRelay() {
	db.relay.startOnce.Do(func() {
		db.every("looking for unshipped messages", sweepDelay, relayLookInterval, nil, db.lookForUnshipped)
	})
}

func (db *database) lookForUnshipped(ctx context.Context) error {
	w := &db.relay
	config := &db.client.config
	var found tables.Backlog
	err := db.read(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		if w.command == "" {
			url, err := conn.URL(ctx)
			if err != nil {
				return err
			}
			w.command = fmt.Sprintf("tallymq relay '%s' --group %s --server %s", url, config.Service, strings.Join(config.Nodes, ","))
			db.client.log.Info("tallymq: messages are written to tallymq_outbox, and need a relay", "command", w.command)
		}
		found, err = conn.Backlog(ctx, config.Service)
		return err
	})
	if err != nil {
		return err
	}
	// A relay changes its lease even while it cannot ship, as for a paused topic.
	isUnshipped := found.OldestRow != "" && found == w.last
	w.last = found
	if !isUnshipped {
		w.problem.Store(nil)
		return nil
	}
	problem := fmt.Sprintf("messages wait in tallymq_outbox, and no relay is shipping them; run `%s`; "+
		"if a relay runs, its log says why they wait", w.command)
	w.problem.Store(&problem)
	db.client.logRarely(slog.LevelError, "", "tallymq: "+problem)
	return nil
}

func (w *relayWatch) reportHealth(h *Health) {
	if problem := w.problem.Load(); problem != nil {
		h.add("%s", *problem)
	}
}

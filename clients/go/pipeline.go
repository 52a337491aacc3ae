package tallymq

import (
	"context"
	"time"

	"tallymq.example/tallymq/internal/pipeline"
	"tallymq.example/tallymq/internal/tables"
)

func init() {
	pipeline.Run = func(ctx context.Context, client any, topic string, transactions []pipeline.Transaction) error {
		return client.(*Client).runPipelined(ctx, topic, transactions)
	}
}

// runPipelined is pipeline.Run. It uses the lanes as Prepare and Commit do, but queues many items before it waits.
func (c *Client) runPipelined(ctx context.Context, topic string, transactions []pipeline.Transaction) error {
	c.answerChecks()
	p := c.producer
	deadline := time.Now().Add(c.config.Timeout)
	lanes := make([]*lane, len(transactions))
	items := make([]*item, len(transactions))
	for i, transaction := range transactions {
		message := Message{Topic: topic, Body: transaction.Body}
		record, err := c.newRecord(ctx, &message)
		if err != nil {
			return err
		}
		lanes[i], items[i], err = p.queueMessage(ctx, preparing, encode(&message, record).stamped(tables.NoDatabase), deadline)
		if err != nil {
			return err
		}
	}
	for i, prepared := range items {
		if err := p.await(ctx, lanes[i], prepared); err != nil {
			return err
		}
		items[i] = p.decision(&Half{p, prepared.id, prepared.handle}, transactions[i].Commit)
		lanes[i] = p.queueDecision(items[i])
	}
	for i, decision := range items {
		if err := p.await(ctx, lanes[i], decision); err != nil {
			return err
		}
	}
	return nil
}

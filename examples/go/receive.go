package main

import (
	"context"
	"encoding/json"

	"github.com/jackc/pgx/v5"

	tally "example.com/tallymq/tallymqv1"
)

// credit applies a transfer. The inbox commits it once, however often it is delivered.
func credit(ctx context.Context, tx pgx.Tx, message *tally.ReceivedMessage) error {
	var t transfer
	if err := json.Unmarshal(message.Body, &t); err != nil {
		return err
	}
	return addToBalance(ctx, tx, t.To, t.Amount)
}

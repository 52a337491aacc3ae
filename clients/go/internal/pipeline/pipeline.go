// Package pipeline is the interface between the client and the load generator, which needs a call that is not public.
package pipeline

import "context"

// Transaction is a half message, and the decision that follows once it is stored.
type Transaction struct {
	Body   []byte
	Commit bool
}

// Run runs separate transactions side by side from one goroutine, and returns once all decisions are stored. After an
// error, some stay in doubt. The client is a *tallymq.Client, whose package sets this variable.
var Run func(ctx context.Context, client any, topic string, transactions []Transaction) error

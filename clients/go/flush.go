package tallymq

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	pb "tallymq.example/tallymq/tallymqv1"
)

// leftMax is the most transactions left to a check that a client remembers by their ids.
const leftMax = 256

// Flush waits until the broker has the decisions of all transactions that had ended before the call, and reports
// whether it has them. Call it before the process may be frozen or may exit without Close, as at the end of a
// serverless function's request.
//
// It returns false when ctx ends, and while such a transaction waits for a check: because its decision was not stored
// within Config.Timeout, its outcome is unknown, or it was abandoned. False is no failure of a transaction, so do not
// repeat one. Its messages follow the database once a running process of the service answers the check, or a later
// Flush has repeated the decision of a Transact or a handler.
//
// Flush waits neither for open transactions nor for later ones, and does not use the database. The messages of
// Config.Relay and Store.Enqueue are the relay's to send. After Close, Flush reports whether the client has left
// nothing to a check.
func (c *Client) Flush(ctx context.Context) bool {
	undecided := &c.producer.undecided
	for _, failed := range undecided.takeFailed() {
		c.producer.repeatDecision(failed)
	}
	pending := undecided.pendingNow()
	if len(pending) > 0 {
		c.producer.sendAllLingering()
	}
	for _, done := range pending {
		select {
		case <-done:
		case <-ctx.Done():
			if !isClosed(done) {
				return false
			}
		}
	}
	left, overflowMs := undecided.leftNow()
	for id, storableUntilMs := range left {
		if !c.isDecided(ctx, id, storableUntilMs) {
			return false
		}
		undecided.forget(id)
	}
	if overflowMs != 0 {
		if !c.areDecidedUntil(ctx, overflowMs) {
			return false
		}
		undecided.forgetOverflow(overflowMs)
	}
	return true
}

// isDecided asks the broker whether a transaction no longer waits for a check.
func (c *Client) isDecided(ctx context.Context, id ID, storableUntilMs int64) bool {
	mayYetBeStored := c.broker.nowMs() <= storableUntilMs
	var reply pb.GetTransactionReply
	err := c.broker.callAny(ctx, pb.Admin_GetTransaction_FullMethodName, &pb.GetTransactionRequest{TransactionId: id[:]}, &reply)
	if errors.Is(err, &Error{Name: "UNKNOWN_TRANSACTION"}) {
		// It was never stored, or was decided so long ago that the broker has forgotten it.
		return !mayYetBeStored
	}
	return err == nil && reply.GetTransaction().GetState() != pb.TransactionState_TRANSACTION_STATE_IN_DOUBT
}

// areDecidedUntil asks the broker whether no transaction that this client prepared until a time waits for a check.
func (c *Client) areDecidedUntil(ctx context.Context, untilMs int64) bool {
	if c.broker.nowMs() <= untilMs {
		return false
	}
	request := &pb.ListTransactionsRequest{InDoubt: true, ProducerGroup: c.config.Service, Limit: 1000}
	for isFirstPage := true; isFirstPage || len(request.After) > 0; isFirstPage = false {
		var page pb.ListTransactionsReply
		err := c.broker.callAny(ctx, pb.Admin_ListTransactions_FullMethodName, request, &page)
		if err != nil || len(page.MissingShards) > 0 {
			return false
		}
		for _, found := range page.Transactions {
			var id ID
			copy(id[:], found.TransactionId)
			if found.PreparedTimeMs <= untilMs && c.producer.hasIssued(id) && !c.producer.isOpen(id) {
				return false
			}
		}
		request.After = page.Next
	}
	return true
}

// undecided has the transactions that have ended, and whose decisions the broker is not known to have. One that is
// given up must be left to a check before it stops being pending, so that Flush cannot miss it. The zero value is valid.
type undecided struct {
	mu sync.Mutex
	// pending has a channel for each transaction on which the client still works.
	pending map[chan struct{}]struct{}
	// left has the transactions that were left to a check, each with the broker's time until which it may yet be
	// stored. That time is 0 for a transaction that is known to be stored.
	left map[ID]int64
	// failed has the background decisions of those transactions, until a Flush repeats them.
	failed map[ID]*item
	// overflowMs is 0 unless left has been full. The transactions that did not fit were prepared until that time.
	overflowMs int64
}

// add makes Flush wait until finish is called with this channel, unless that has happened.
func (u *undecided) add(done chan struct{}) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.pending == nil {
		u.pending = map[chan struct{}]struct{}{}
	}
	if !isClosed(done) {
		u.pending[done] = struct{}{}
	}
}

// finish closes a channel, whether or not it was added.
func (u *undecided) finish(done chan struct{}) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.pending, done)
	close(done)
}

func (u *undecided) leave(id ID, storableUntilMs, nowMs int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.left == nil {
		u.left = map[ID]int64{}
	}
	if _, isKnown := u.left[id]; isKnown || len(u.left) < leftMax {
		u.left[id] = storableUntilMs
	} else {
		u.overflowMs = max(u.overflowMs, storableUntilMs, nowMs+clockMargin.Milliseconds())
	}
}

// keepFailed keeps a decision for the next Flush, if its transaction is in left.
func (u *undecided) keepFailed(decision *item) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.failed == nil {
		u.failed = map[ID]*item{}
	}
	if _, isKnown := u.left[decision.id]; isKnown {
		u.failed[decision.id] = decision
	}
}

func (u *undecided) takeFailed() map[ID]*item {
	u.mu.Lock()
	defer u.mu.Unlock()
	failed := u.failed
	u.failed = nil
	return failed
}

func (u *undecided) pendingNow() []chan struct{} {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Collect(maps.Keys(u.pending))
}

func (u *undecided) leftNow() (left map[ID]int64, overflowMs int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.left), u.overflowMs
}

func (u *undecided) forget(id ID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.left, id)
	delete(u.failed, id)
}

// forgetOverflow forgets the transactions that did not fit, unless there have been later ones.
func (u *undecided) forgetOverflow(untilMs int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.overflowMs == untilMs {
		u.overflowMs = 0
	}
}

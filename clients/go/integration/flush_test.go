package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

// noCheck is a Config.CheckAfter with which no check can cover for the client.
const noCheck = 10 * patience

func (w *world) transactions(state pb.TransactionState) (count int) {
	w.Helper()
	reply, err := w.admin.ListTransactions(w.ctx, &pb.ListTransactionsRequest{ProducerGroup: w.name, Limit: 1000})
	must(w.T, err)
	for _, found := range reply.Transactions {
		if found.State == state {
			count++
		}
	}
	return count
}

func (w *world) ended() context.Context {
	ctx, cancel := context.WithCancel(w.ctx)
	cancel()
	return ctx
}

func TestFlushWithNothingToDoNeedsNoBrokerAndNoTime(t *testing.T) {
	w := newWorld(t)
	broker := newProxy(t, w.nodes[0])
	broker.isDown.Store(true)
	client := w.client(tallymq.Config{Nodes: []string{broker.address}})
	equal(t, client.Flush(w.ended()), true)
	must(t, client.Close(w.ctx))
	equal(t, client.Flush(w.ended()), true)
}

func TestFlushInHandlerOnPoolOfOne(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(1, tallymq.Config{CheckAfter: noCheck})
		var results list[bool]
		s.handle(tallymq.HandlerOptions{}, func(ctx context.Context, _ execer, _ *tallymq.Delivery, _ *tallymq.Out) error {
			results.add(s.client.Flush(ctx))
			return nil
		})
		d.start(s.run)
		must(d.T, d.send(s, "a"))
		equal(d.T, results.waitFor(d.T, 1), []bool{true})
	})
}

func TestFlushEndsUnderSteadyLoad(t *testing.T) {
	d := newDatabase(newWorld(t), "pgx")
	s := d.store(4, tallymq.Config{CheckAfter: noCheck})
	for sender := range 2 {
		d.start(func(ctx context.Context) (err error) {
			for i := 0; err == nil && ctx.Err() == nil; i++ {
				err = s.transact(context.WithoutCancel(ctx), func(_ execer, out *tallymq.Out) error {
					return out.Publish(d.message(fmt.Sprint(sender), ""))
				})
			}
			return err
		})
	}
	for range 5 {
		var sent *tallymq.Out
		must(t, s.transact(d.ctx, func(_ execer, out *tallymq.Out) error { sent = out; return out.Publish(d.message("k", "")) }))
		equal(t, s.client.Flush(d.ctx), true)
		reply, err := d.admin.GetTransaction(d.ctx, &pb.GetTransactionRequest{TransactionId: sent.IDs()[0][:]})
		must(t, err)
		equal(t, reply.Transaction.State, committed)
	}
}

func TestFlushIsFalseAfterLostCommitReply(t *testing.T) {
	d := newDatabase(newWorld(t), "pgx")
	s := d.store(1, tallymq.Config{CheckAfter: noCheck})
	var sent *tallymq.Out
	wantError(t, s.transact(d.ctx, func(_ execer, out *tallymq.Out) error {
		sent = out
		trigger := "commit"
		defer d.proxy.trigger.Store(&trigger)
		return out.Publish(d.message("k", "a"))
	}), tallymq.ErrOutcomeUnknown)
	equal(t, s.client.Flush(d.ctx), false)

	must(t, errorOf(d.admin.CheckTransaction(d.ctx, &pb.CheckTransactionRequest{TransactionId: sent.IDs()[0][:]})))
	d.outcome(sent.IDs()[0], committed)
	equal(t, s.client.Flush(d.ctx), true)
}

func TestFlushIsFalseAfterDecisionThatWasNotStored(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{Check: undecided})
	half, err := client.Prepare(w.ctx, w.message("k", "a"))
	must(t, err)
	equal(t, client.Flush(w.ctx), true) // The transaction is still open.

	must(t, client.Close(w.ctx))
	wantError(t, half.Commit(w.ctx), tallymq.ErrClosed)
	equal(t, client.Flush(w.ctx), false)
}

// TestAloneFlushRepeatsDecision needs nodes that a client can reach only through their entry address.
func TestAloneFlushRepeatsDecision(t *testing.T) {
	d := newDatabase(newWorld(t), "pgx")
	entry := newProxy(t, d.nodes[0])
	s := d.store(1, tallymq.Config{Nodes: []string{entry.address}, CheckAfter: noCheck, Timeout: 5 * time.Second})
	// The marker is written after the half message is stored, and before the decision is sent.
	blocker, err := d.direct.Begin()
	must(t, err)
	must(t, errorOf(blocker.Exec("LOCK TABLE tallymq_txn IN SHARE MODE")))
	sent := make(chan error, 1)
	go func() { sent <- d.send(s, "a") }()
	eventually(t, "the marker's INSERT", func() bool {
		return d.transactions(inDoubt) == 1 && len(d.column("SELECT pid FROM pg_locks WHERE NOT granted")) > 0
	})
	entry.isDown.Store(true)
	entry.cut()
	must(t, blocker.Rollback())
	must(t, <-sent)
	equal(t, s.client.Flush(d.ctx), false)

	entry.isDown.Store(false)
	eventually(t, "a finished flush", func() bool { return s.client.Flush(d.ctx) })
	equal(t, d.transactions(committed), 1)
}

func TestFlushIgnoresAbandonAfterDecision(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{Check: undecided})
	half, err := client.Prepare(w.ctx, w.message("k", "a"))
	must(t, err)
	must(t, half.Commit(w.ctx))
	half.Abandon()
	equal(t, client.Flush(w.ended()), true)
}

func TestFlushFollowsMoreAbandonedMessagesThanItRemembers(t *testing.T) {
	w := newWorld(t)
	var mayDecide atomic.Bool
	client := w.client(tallymq.Config{Check: func(context.Context, *tallymq.HalfMessage) (tallymq.Decision, error) {
		if mayDecide.Load() {
			return tallymq.Rollback, nil
		}
		return tallymq.Undecided, nil
	}})
	const remembered = 256
	var halves list[*tallymq.Half]
	for range remembered + 1 {
		go func() {
			if half, err := client.Prepare(w.ctx, w.message("k", "")); err == nil {
				halves.add(half)
			}
		}()
	}
	all := halves.waitFor(t, remembered+1)
	for _, half := range all {
		half.Abandon()
	}
	for _, half := range all[:remembered] {
		go half.Rollback(w.ctx)
	}
	eventually(t, "the rollbacks", func() bool { return w.transactions(inDoubt) == 1 })
	equal(t, client.Flush(w.ctx), false)

	mayDecide.Store(true)
	eventually(t, "a finished flush", func() bool { return client.Flush(w.ctx) })
	equal(t, w.transactions(inDoubt), 0)
}

func TestFlushWaitsForRollbackOfCancelledPrepare(t *testing.T) {
	for _, messages := range []int{1, 2} {
		t.Run(fmt.Sprint(messages, " messages"), func(t *testing.T) {
			d := newDatabase(newWorld(t), "sqlite")
			var mayStore atomic.Bool
			ctx, cancel := context.WithCancel(d.ctx)
			defer cancel()
			// A stream of frames asks for a token when the first frame is on its way.
			token := func(context.Context) (string, error) {
				if !mayStore.Load() && bytes.Contains(debug.Stack(), []byte("serveGRPC")) {
					cancel()
					return "", errExpected
				}
				return "", nil
			}
			s := d.store(1, tallymq.Config{CheckAfter: noCheck, Timeout: patience, Token: token})
			err := s.transact(ctx, func(_ execer, out *tallymq.Out) error {
				for range messages {
					out.Publish(d.message("k", "a"))
				}
				return nil
			})
			wantError(t, err, context.Canceled)
			equal(t, s.client.Flush(d.ended()), false)

			mayStore.Store(true)
			equal(t, s.client.Flush(d.ctx), true)
			equal(t, d.transactions(inDoubt), 0)
			equal(t, d.transactions(rolledBack), 1)
		})
	}
}

func TestFlushIsFalseWhileParticipantOfFailedTransactionIsInDoubt(t *testing.T) {
	d := newDatabase(newWorld(t), "sqlite")
	s := d.store(1, tallymq.Config{CheckAfter: noCheck, Timeout: patience})
	other := d.name + "-other"
	d.createTopic(other, pb.TopicOrder_TOPIC_ORDER_NONE)
	must(t, errorOf(s.client.Publish(d.ctx, tallymq.Message{Topic: other})))
	d.deleteTopic(other) // The client still has its route.
	err := s.transact(d.ctx, func(_ execer, out *tallymq.Out) error {
		out.Publish(tallymq.Message{Topic: other})
		for key := range 20 { // Some of these go to other shards, and are stored before the coordinator is refused.
			out.Publish(d.message(fmt.Sprint(key), ""))
		}
		return nil
	})
	equal(t, err != nil && !errors.Is(err, tallymq.ErrOutcomeUnknown), true)
	equal(t, s.client.Flush(d.ctx), false)
}

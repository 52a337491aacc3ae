package tallymq

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	pb "tallymq.example/tallymq/tallymqv1"
)

// prepareAll stores the messages of one database transaction. It returns the half messages that each need a marker and
// a decision, and the id of each message.
func (p *producer) prepareAll(ctx context.Context, messages []outgoing) ([]*Half, []ID, error) {
	if len(messages) == 1 {
		it, err := p.send(ctx, preparing, messages[0])
		if err != nil {
			return nil, nil, err
		}
		return []*Half{{p, it.id, it.handle}}, []ID{it.id}, nil
	}
	for _, message := range messages {
		if err := p.holds.wait(ctx, message); err != nil {
			return nil, nil, err
		}
	}
	if p.client.config.IndependentHalves && !mayPassDelayed(messages) {
		halves, err := p.prepareIndependent(ctx, messages)
		return halves, idsOf(halves), err
	}
	coordinator, ids, err := p.awaitJoint(ctx, messages)
	if err != nil {
		return nil, nil, err
	}
	return []*Half{coordinator}, ids, nil
}

func idsOf(halves []*Half) []ID {
	ids := make([]ID, len(halves))
	for i, half := range halves {
		ids[i] = half.id
	}
	return ids
}

// awaitJoint stores messages as one transaction of the broker. It returns the half message that stands for all of
// them, and the id of each.
func (p *producer) awaitJoint(ctx context.Context, messages []outgoing) (*Half, []ID, error) {
	var size int64
	for _, message := range messages {
		size += int64(len(message.record) + itemOverhead)
	}
	if limit := p.client.config.BufferBytes; size > limit {
		return nil, nil, fmt.Errorf("%w: the messages of the transaction take %d bytes, and Config.BufferBytes is %d",
			ErrInvalidMessage, size, limit)
	}
	deadline := time.Now().Add(p.client.config.Timeout)
	if err := p.reserve(ctx, size, deadline); err != nil {
		return nil, nil, err
	}
	type result struct {
		half *Half
		ids  []ID
		err  error
	}
	results := make(chan result)
	// If the caller leaves, done is finished once the transaction is rolled back or left to the broker.
	done := make(chan struct{})
	p.busy.Add(1)
	go func() {
		defer p.busy.Add(-1)
		defer p.buffer.Release(size)
		half, ids, err := p.retryJoint(ctx, messages, deadline)
		select {
		case results <- result{half, ids, err}:
		case <-ctx.Done():
			if err == nil {
				p.rollBackAbandoned(half, done)
			} else {
				p.undecided.finish(done)
			}
		}
	}()
	select {
	case r := <-results:
		return r.half, r.ids, r.err
	case <-ctx.Done():
		p.undecided.add(done)
		return nil, nil, unknownOutcome(ctx.Err())
	}
}

// retryJoint repeats prepareJoint while the routes are stale. It completes an attempt even if ctx ends, because a
// rollback needs the coordinator's handle. Without a rollback, the half messages would block their keys until a check.
func (p *producer) retryJoint(ctx context.Context, messages []outgoing, deadline time.Time) (*Half, []ID, error) {
	sending, cancel := context.WithDeadline(p.client.alive, deadline)
	defer cancel()
	for retries := 0; ; retries++ {
		half, ids, err := p.prepareJoint(sending, messages)
		if err == nil {
			return half, ids, nil
		}
		if again, err := p.pauseIfStale(ctx, err, retries, deadline); !again {
			return nil, nil, err
		}
	}
}

// prepareJoint stores the participant frames, each of which names the coordinator frame, and then the coordinator,
// which lists them. Only the coordinator is decided and checked. The broker rolls back what an error leaves behind.
func (p *producer) prepareJoint(ctx context.Context, messages []outgoing) (_ *Half, _ []ID, err error) {
	plan, err := p.planJoint(ctx, messages)
	if err != nil {
		return nil, nil, err
	}
	identity := p.newIdentity(ctx)
	home := plan.items[0].shard()
	last := plan.coordinator
	participant := &pb.PrepareRequest_Coordinator{Coordinator: &pb.Coordinator{
		Shard: home, Instance: identity.Instance, Sequence: identity.Sequence, DeadlineMs: identity.DeadlineMs,
	}}
	var (
		group  errgroup.Group
		mu     sync.Mutex
		listed pb.Participants
		stored []ID // the first message of each frame that the broker has taken
	)
	// After an error, those frames hold up their keys until they are rolled back.
	defer func() {
		if err != nil {
			for _, id := range stored {
				p.leaveStored(id)
			}
		}
	}()
	// The shards proceed concurrently, and the frames of one shard in order.
	for shard, frames := range plan.participants {
		group.Go(func() error {
			for _, frame := range frames {
				reply, err := p.prepareFrame(ctx, shard, frame, &pb.PrepareRequest{Identity: p.newIdentity(ctx), Joint: participant})
				if err != nil {
					return err
				}
				mu.Lock()
				stored = append(stored, frame[0].id)
				for _, half := range reply.Batches {
					listed.Halves = append(listed.Halves, &pb.Participant{Shard: half.Shard, Index: half.Index, Batch: half.Batch})
				}
				mu.Unlock()
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, nil, err
	}
	_, err = p.prepareFrame(ctx, home, last,
		&pb.PrepareRequest{Identity: identity, Joint: &pb.PrepareRequest_Participants{Participants: &listed}})
	if err != nil {
		return nil, nil, err
	}
	stored = append(stored, last[0].id)
	if last[0].handle.shard != home && len(listed.Halves) > 0 {
		p.broker.topics.Delete(last[0].topic)
		moved := &Error{Name: "QUEUE_COUNT_CHANGED", Message: "A topic was recreated on another shard."}
		p.rollBackSoon(last[:1])
		return nil, nil, &staleError{moved}
	}
	ids := make([]ID, len(plan.items))
	for i, it := range plan.items {
		ids[i] = it.id
	}
	return &Half{p, last[0].id, last[0].handle}, ids, nil
}

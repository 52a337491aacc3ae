package tallymq

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	rangesMax      = 1024
	reasonBytesMax = 1024
	// gatherTime is how long an acknowledgement that nothing waits for may wait for later ones. Each request costs the
	// nodes a Raft entry.
	gatherTime = 50 * time.Millisecond
)

var errLeaseLost = errors.New("the process was paused, the leader was unreachable, or the group was reset")

// failure says how an attempt has failed or was postponed. Messages with equal failures share a request.
type failure struct {
	reason       string
	delay        time.Duration
	deadLetter   bool
	keepsAttempt bool
}

// outcomes are what a reporter has yet to send.
type outcomes struct {
	done, released []leased
	failed         map[failure][]leased
	// held has the failed and released messages that count against the credit.
	held []*work
	// runs has the run of each message that is done.
	runs []*keyRun
	// flushed are closed once these outcomes are sent.
	flushed []chan struct{}
	// isAwaited is set if something may wait for these outcomes, or for the next ones, which queue behind them.
	isAwaited bool
}

// reporter sends a consumer's outcomes to one shard, and renews its leases there. Each shard has its own, so that a
// shard without a leader holds up no other.
type reporter struct {
	consumer *consumer
	shard    uint32
	wake     chan struct{}
	// consumer.mu guards these.
	queued outcomes
	sentAt time.Time
}

// addDone queues the acknowledgement of a message. The caller holds consumer.mu.
func (r *reporter) addDone(w *work) {
	r.queued.done = append(r.queued.done, w.leased)
	r.queued.runs = append(r.queued.runs, w.run)
	wait := time.Until(r.sentAt.Add(gatherTime)) // An idle consumer acknowledges at once.
	if w.batch.OrderedByKey {
		// The broker delivers more of a key only after the last acknowledgement of its run.
		r.queued.isAwaited = true
		wait = gatherTime
	}
	endsRun := w.batch.OrderedByKey && len(w.run.waiting) == 0
	// The lease of a finished message is no longer renewed.
	mayExpire := time.Since(w.extended) > r.consumer.options.Lease/2
	if endsRun || mayExpire || len(r.queued.done) >= rangesMax {
		r.sendNow()
	} else if len(r.queued.done) == 1 {
		time.AfterFunc(wait, func() { signal(r.wake) })
	}
}

// sendNow ends the wait of the queued outcomes. The caller holds consumer.mu.
func (r *reporter) sendNow() {
	r.queued.isAwaited = true
	signal(r.wake)
}

// mayLinger reports whether the leader may hold the acknowledgements for its next Raft entry. Several in one request
// show that the shard is busy, so that entry will follow soon.
func (o outcomes) mayLinger() bool { return len(o.done) > 1 && !o.isAwaited }

// add queues any other outcome of a message. The caller holds consumer.mu.
func (r *reporter) add(message leased, err error) {
	switch {
	case errors.Is(err, errGiveBack):
		r.queued.released = append(r.queued.released, message)
	default:
		decided := verdictOf(err)
		f := failure{reason: err.Error(), delay: decided.delay, deadLetter: decided.deadLetter, keepsAttempt: decided.keepsAttempt}
		var ending string
		if _, isUnrecorded := errors.AsType[unrecorded](err); isUnrecorded {
			ending = unrecordedEnding
		}
		f.reason = strings.ToValidUTF8(f.reason[:min(len(f.reason), reasonBytesMax-len(ending))], "") + ending
		if r.queued.failed == nil {
			r.queued.failed = map[failure][]leased{}
		}
		r.queued.failed[f] = append(r.queued.failed[f], message)
	}
	r.sendNow()
}

// flush waits until the outcomes that are queued have been sent, or until ctx ends.
func (r *reporter) flush(ctx context.Context) {
	flushed := make(chan struct{})
	r.consumer.mu.Lock()
	r.queued.flushed = append(r.queued.flushed, flushed)
	r.sendNow()
	r.consumer.mu.Unlock()
	select {
	case <-flushed:
	case <-ctx.Done():
	}
}

// report sends the outcomes, with one request in flight. Acknowledgements go first, because the broker forgets the
// attempt and the delay of a message that is not the first of its key. Releases go last; see releaseMissing.
func (r *reporter) report() {
	k := r.consumer
	ctx := k.reporting
	for {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return
		}
		k.mu.Lock()
		queued := r.queued
		r.queued = outcomes{}
		if len(queued.done) > 0 {
			r.sentAt = time.Now()
		}
		k.mu.Unlock()
		err := r.acknowledge(ctx, queued)
		mergePostponements(queued.failed)
		for f, messages := range queued.failed {
			err = cmp.Or(err, r.fail(ctx, f, r.rangesOf(messages, false)))
		}
		if err = cmp.Or(err, r.release(ctx, r.rangesOf(queued.released, false))); err != nil {
			k.logRarely(slog.LevelWarn, "tallymq: outcomes were not stored, so their messages will be delivered again", err)
		}
		k.reported(queued.held)
		for _, flushed := range queued.flushed {
			close(flushed)
		}
	}
}

// mergePostponements lets nearly equal delays share the request of the longest. A delay grows by at most 1% and at
// most a second.
func mergePostponements(failed map[failure][]leased) {
	longestFirst := slices.SortedFunc(maps.Keys(failed), func(a, b failure) int { return cmp.Compare(b.delay, a.delay) })
	var shared failure
	for _, f := range longestFirst {
		switch {
		case !f.keepsAttempt:
		case shared.keepsAttempt && shared.delay-f.delay <= min(f.delay/100, time.Second):
			failed[shared] = append(failed[shared], failed[f]...)
			delete(failed, f)
		default:
			shared = f
		}
	}
}

// acknowledge sends the acknowledgements. Unless all are stored, it cancels their runs: the broker will deliver such a
// message again, and revokes the later ones.
func (r *reporter) acknowledge(ctx context.Context, queued outcomes) error {
	k := r.consumer
	lost, err := r.call(ctx, pb.Messaging_Acknowledge_FullMethodName, r.rangesOf(queued.done, true), func(ranges []*pb.LeasedRange) any {
		return &pb.AcknowledgeRequest{ConsumerGroup: k.options.Group, Ranges: ranges, MayLinger: queued.mayLinger()}
	})
	if err != nil || len(lost) > 0 {
		k.mu.Lock()
		for _, run := range queued.runs {
			run.isCancelled = true
		}
		k.mu.Unlock()
	}
	if len(lost) > 0 {
		k.logRarely(slog.LevelWarn, "tallymq: a message was handled after its lease had ended", errLeaseLost)
	}
	return err
}

// release gives messages back, due at once.
func (r *reporter) release(ctx context.Context, ranges []*pb.LeasedRange) error {
	_, err := r.call(ctx, pb.Messaging_Release_FullMethodName, ranges, func(ranges []*pb.LeasedRange) any {
		return &pb.ReleaseRequest{ConsumerGroup: r.consumer.options.Group, Ranges: ranges}
	})
	return err
}

// fail sends a postponement or a negative acknowledgement.
func (r *reporter) fail(ctx context.Context, f failure, ranges []*pb.LeasedRange) error {
	group := r.consumer.options.Group
	delayMs := uint32(f.delay.Milliseconds())
	if f.keepsAttempt {
		_, err := r.call(ctx, pb.Messaging_Postpone_FullMethodName, ranges, func(ranges []*pb.LeasedRange) any {
			return &pb.PostponeRequest{ConsumerGroup: group, Ranges: ranges, DelayMs: delayMs}
		})
		return err
	}
	_, err := r.call(ctx, pb.Messaging_NegativeAcknowledge_FullMethodName, ranges, func(ranges []*pb.LeasedRange) any {
		return &pb.NegativeAcknowledgeRequest{
			ConsumerGroup: group, Ranges: ranges, DelayMs: delayMs, Reason: f.reason, DeadLetter: f.deadLetter,
		}
	})
	return err
}

// renew extends the leases that are a third over, and gives back the messages that wait in a stalled consumer.
func (r *reporter) renew() {
	k := r.consumer
	lease := k.options.Lease
	for sleep(k.reporting, lease/6) {
		var due []*work
		k.mu.Lock()
		for _, w := range k.held {
			if w.reporter == r && !w.isLost && time.Since(w.extended) >= lease/3 {
				due = append(due, w)
			}
		}
		maps.DeleteFunc(k.abandoned, func(_ leased, since time.Time) bool { return time.Since(since) > 2*lease })
		k.mu.Unlock()
		if err := r.extend(k.reporting, due, false); err != nil && k.reporting.Err() == nil {
			k.logRarely(slog.LevelWarn, "tallymq: leases were not renewed", err)
			continue
		}
		k.mu.Lock()
		if k.isStalled() {
			k.giveBackWaiting()
		}
		k.mu.Unlock()
	}
}

// extend renews the leases of messages, and marks those that are lost.
func (r *reporter) extend(ctx context.Context, works []*work, beginAttempt bool) error {
	k, began := r.consumer, time.Now()
	messages := make([]leased, len(works))
	for i, w := range works {
		messages[i] = w.leased
	}
	lost, err := r.call(ctx, pb.Messaging_Extend_FullMethodName, r.rangesOf(messages, false), func(ranges []*pb.LeasedRange) any {
		return &pb.ExtendRequest{
			ConsumerGroup: k.options.Group, Ranges: ranges, LeaseMs: uint32(k.options.Lease.Milliseconds()),
			BeginAttempt: beginAttempt,
		}
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, w := range works {
		if w.isLost = w.isLost || lost[w.leased]; err == nil {
			w.extended = began
		}
	}
	return err
}

// rangesOf returns the ranges of messages. The broker refuses a whole range if one of its messages is lost, so only
// acknowledgements, which are many, merge consecutive offsets.
func (r *reporter) rangesOf(messages []leased, merges bool) (ranges []*pb.LeasedRange) {
	slices.SortFunc(messages, func(a, b leased) int {
		return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(a.lease, b.lease), cmp.Compare(a.offset, b.offset))
	})
	var last *pb.LeasedRange
	for _, m := range slices.Compact(messages) {
		if merges && last != nil && m == (leased{last.Queue, last.Lease, last.FirstOffset + uint64(last.Count)}) {
			last.Count++
			continue
		}
		last = &pb.LeasedRange{Topic: r.consumer.topic, Queue: m.queue, Lease: m.lease, FirstOffset: m.offset, Count: 1}
		ranges = append(ranges, last)
	}
	return ranges
}

// call sends ranges to the shard's leader, and returns the first message of each range whose lease is lost.
func (r *reporter) call(ctx context.Context, method string, ranges []*pb.LeasedRange, request func([]*pb.LeasedRange) any) (map[leased]bool, error) {
	lost := map[leased]bool{}
	for part := range slices.Chunk(ranges, rangesMax) {
		var reply pb.LeaseReply
		if err := r.consumer.client.broker.callLeader(ctx, r.shard, method, request(part), &reply); err != nil {
			return lost, err
		}
		for i, result := range reply.Results[:min(len(reply.Results), len(part))] {
			if result == pb.LeaseResult_LEASE_RESULT_LOST {
				lost[leased{part[i].Queue, part[i].Lease, part[i].FirstOffset}] = true
			}
		}
	}
	return lost, nil
}

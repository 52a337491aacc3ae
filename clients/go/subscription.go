package tallymq

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// A consumer asks each node for as many messages as its handlers get through in prefetchTime, within these limits.
	prefetchTime  = 200 * time.Millisecond
	prefetchMax   = 1024
	prefetchBytes = 16 << 20
	// drainTimeout is how long a node may take to end a half-closed stream. Leases that it never delivered then expire.
	drainTimeout = 2 * time.Second
)

// subscription is the flow control of one Subscribe stream.
type subscription struct {
	wake chan struct{}
	// The credit that the node has not used. consumer.mu guards it.
	records, bytes int
	// The messages from this stream that have failed or were postponed or given back, until the broker knows that. They
	// count for each node apart, so that a silent one holds up no other. consumer.mu guards them.
	unreported, unreportedBytes int
	// runSize is the most messages of a key that the node leases at once. consumer.mu guards it.
	runSize  int
	arriving map[uint32]arrivingLease // by queue
}

// window returns how many messages to ask each node for. The caller holds k.mu.
func (k *consumer) window() int {
	workers := k.options.Workers
	if k.duration == 0 {
		return workers
	}
	return int(min(int64(workers)+int64(workers)*int64(prefetchTime)/int64(max(k.duration, time.Microsecond)), prefetchMax))
}

// owesCredit reports whether a stream should get more credit now. The caller holds k.mu.
func (k *consumer) owesCredit(s *subscription) bool {
	half := k.window() / 2
	// Messages behind a running handler do not count, or one key could keep the other workers idle.
	hasRoom := k.backlog.readyCount <= half && k.backlog.readyBytes < prefetchBytes && !k.isStalled()
	isReported := s.unreported <= half && s.unreportedBytes < prefetchBytes
	return hasRoom && isReported && (s.records+s.unreported <= half || s.bytes <= prefetchBytes/2)
}

// owesGrant reports whether a stream needs more credit, or another size of its runs. The caller holds k.mu.
func (k *consumer) owesGrant(s *subscription) bool {
	size := k.runSize()
	return size >= 2*s.runSize || 2*size <= s.runSize || k.owesCredit(s)
}

// nextGrant returns what to send on a stream, or nil.
func (k *consumer) nextGrant(s *subscription) *pb.Credit {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.owesGrant(s) {
		return nil
	}
	credit := &pb.Credit{}
	if size := k.runSize(); size != s.runSize {
		credit.KeyRunMax = uint32(size)
		s.runSize = size
	}
	if k.owesCredit(s) {
		credit.Records = uint32(max(k.window()-s.records-s.unreported, 0))
		credit.RecordBytes = uint64(prefetchBytes - s.bytes)
		s.records += int(credit.Records)
		s.bytes = prefetchBytes
	}
	return credit
}

// subscribe serves one stream. When ctx ends, it half-closes the stream and reads it to its end, so that every message
// that the node has leased arrives and can be given back.
func (k *consumer) subscribe(ctx context.Context, at target) error {
	streamCtx, cancel := context.WithCancel(k.client.alive)
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(drainTimeout, cancel) })()
	callCtx, conn, err := k.client.broker.dial(streamCtx, at)
	if err != nil {
		return err
	}
	stream, err := pb.NewMessagingClient(conn).Subscribe(callCtx)
	if err != nil {
		return conn.explain(err)
	}
	s := &subscription{wake: make(chan struct{}, 1), runSize: 1, arriving: map[uint32]arrivingLease{}}
	k.mu.Lock()
	k.streams[s] = struct{}{}
	k.mu.Unlock()
	defer func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.streams, s)
	}()
	go k.grant(ctx, stream, s)
	for {
		reply, err := stream.Recv()
		if err == nil {
			err = k.receive(streamCtx, reply, s)
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			// The topic may have been recreated on other shards.
			k.client.broker.topics.Delete(k.topic)
			if errors.Is(statusError(err), ErrUnknownTopic) {
				k.forgetHeld()
			}
			return k.client.renewToken(callCtx, err)
		}
	}
}

// grant writes the stream's requests. Recv reports why a Send has failed.
func (k *consumer) grant(ctx context.Context, stream pb.Messaging_SubscribeClient, s *subscription) {
	_ = stream.Send(&pb.SubscribeRequest{Request: &pb.SubscribeRequest_Start{Start: &pb.SubscribeStart{
		ConsumerGroup: k.options.Group, Topic: k.topic, Consumer: k.id, LeaseMs: uint32(k.options.Lease.Milliseconds()),
		RefundExpired: true, AcceptsMoreDeliveries: true, AcceptsOpenLeases: true,
		Handler: &pb.Handler{Name: k.options.Name}, FilterMark: k.claim.filterMark(),
	}}})
	for {
		if credit := k.nextGrant(s); credit != nil {
			_ = stream.Send(&pb.SubscribeRequest{Request: &pb.SubscribeRequest_Credit{Credit: credit}})
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			_ = stream.CloseSend()
			return
		case <-stream.Context().Done():
			return
		}
	}
}

// receive takes one reply of a stream.
func (k *consumer) receive(ctx context.Context, reply *pb.SubscribeReply, s *subscription) error {
	if refusal := reply.GetRefusal(); refusal != nil {
		return refusalError(refusal)
	}
	if conflict := reply.HandlerConflict; conflict.GetIsLasting() {
		k.logRarely(slog.LevelError, "tallymq: different handlers share a group", errors.New(conflict.Message))
	} else if len(conflict.GetHandlers()) > 0 {
		k.logRarely(slog.LevelWarn, "tallymq: different handlers share a group, perhaps only during a deployment",
			errors.New(conflict.Message))
	}
	if first := reply.GetDelivery(); first != nil {
		for _, batch := range append([]*pb.Delivery{first}, reply.MoreDeliveries...) {
			r, err := k.reporterOf(ctx, batch.Queue)
			if err != nil {
				return err
			}
			k.hold(batch, r, s)
		}
	}
	for _, open := range reply.OpenLeases {
		r, err := k.reporterOf(ctx, open.Queue)
		if err != nil {
			return err
		}
		k.releaseMissing(open, r)
	}
	return nil
}

// hold queues the messages of a delivery for the workers.
func (k *consumer) hold(batch *pb.Delivery, r *reporter, s *subscription) {
	k.mu.Lock()
	defer k.mu.Unlock()
	_, isAbandoned := k.abandoned[leased{queue: batch.Queue, lease: batch.Lease}]
	for i, record := range batch.GetRecords().GetRecords() {
		w := &work{
			leased: leased{batch.Queue, batch.Lease, batch.FirstOffset + uint64(i)}, batch: batch,
			size: 1 + protowire.SizeBytes(proto.Size(record)), reporter: r, stream: s, extended: time.Now(),
		}
		s.records, s.bytes = s.records-1, s.bytes-w.size
		if k.options.KeyRuns && batch.OrderedByKey && !isAbandoned {
			w.run = s.runOf(w.leased, keyHash(string(record.Key)))
			k.backlog.takeOverKey(w.run)
		} else {
			w.run = &keyRun{isCancelled: isAbandoned}
		}
		if batch.OrderedByKey {
			w.fencingToken = batch.Lease + w.run.received // The broker has reserved a token for each message of the run.
		}
		w.run.received++
		if w.run.isCancelled {
			k.settle(w, errGiveBack)
			continue
		}
		k.held[w.leased] = w
		k.backlog.add(w)
	}
	k.dispatch()
}

// releaseMissing gives back the messages that are leased to this consumer although it does not hold them. Each was
// lost on its way, is still on its way, or is settled already. In the last case the release changes nothing, because
// the reporter sends it after the earlier outcomes.
func (k *consumer) releaseMissing(open *pb.LeasedRange, r *reporter) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i := range uint64(open.Count) {
		if missing := (leased{open.Queue, open.Lease, open.FirstOffset + i}); k.held[missing] == nil {
			r.add(missing, errGiveBack)
			k.abandoned[leased{queue: open.Queue, lease: open.Lease}] = time.Now()
		}
	}
}

// forgetHeld drops the messages of a deleted topic, whose offsets and leases a new topic will use again.
func (k *consumer) forgetHeld() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, w := range k.held {
		w.isLost = true
	}
	clear(k.held)
	clear(k.abandoned)
}

// reporterOf returns the reporter of a queue's shard, and starts it if necessary.
func (k *consumer) reporterOf(ctx context.Context, queue uint32) (*reporter, error) {
	broker := k.client.broker
	route, err := broker.topic(ctx, k.topic)
	for retries := 0; err == nil && int(queue) >= len(route.QueueShards); retries++ {
		// Queues were added, and the node that answered may not know that yet.
		broker.topics.Delete(k.topic)
		if !sleep(ctx, backoff(retries, retryPauseMax)) {
			return nil, ctx.Err()
		}
		route, err = broker.topic(ctx, k.topic)
	}
	if err != nil {
		return nil, err
	}
	shard := route.QueueShards[queue]
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.shards[shard] == nil {
		r := &reporter{consumer: k, shard: shard, wake: make(chan struct{}, 1)}
		k.shards[shard] = r
		k.reporters.Go(r.report)
		k.reporters.Go(r.renew)
	}
	return k.shards[shard], nil
}

package tallymq

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	pb "tallymq.example/tallymq/tallymqv1"
)

// The limits of one frame. The broker takes 16,384 records, but only 131,072 headers.
const (
	frameRecordsMax = 1024
	frameBatchesMax = 256
	// clockMargin is added to a frame's deadline, in case the estimate of the broker's time lags.
	clockMargin = 5 * time.Second
)

var errMismatch = unknownOutcome(errors.New("the reply does not match the request"))

// handle locates a half message. Its id supplies the instance and sequence.
type handle struct {
	index                uint64
	shard, batch, record uint32
}

type queueKey struct {
	topic string
	queue uint32
}

// fitting returns how many of the first items fit into one frame, and at least 1. A batch states one queue count, so
// an item that was routed to the same queue with another count begins the next frame.
func fitting(items []*item, bytesMax int) int {
	size, counts := 0, map[queueKey]uint32{}
	for i, it := range items {
		size += it.size()
		queue := it.queueKey()
		if count, ok := counts[queue]; !ok {
			counts[queue] = it.queueCount
		} else if count != it.queueCount {
			return i
		}
		if i > 0 && (i == frameRecordsMax || size > bytesMax || len(counts) > frameBatchesMax) {
			return i
		}
	}
	return len(items)
}

// groupBy groups items by a key, in the order of first appearance.
func groupBy[K comparable](items []*item, keyOf func(*item) K) [][]*item {
	var groups [][]*item
	numbers := map[K]int{}
	for _, it := range items {
		key := keyOf(it)
		number, ok := numbers[key]
		if !ok {
			number, numbers[key], groups = len(groups), len(groups), append(groups, nil)
		}
		groups[number] = append(groups[number], it)
	}
	return groups
}

// newIdentity returns the identity of the next frame, which the broker remembers until ctx has ended.
func (p *producer) newIdentity(ctx context.Context) *pb.FrameIdentity {
	deadline, _ := ctx.Deadline()
	// The counter carries over into the instance, so an identity is never used again.
	number := p.frames.Add(1) - 1
	return &pb.FrameIdentity{
		Instance: p.instance + number>>32, Sequence: uint32(number),
		DeadlineMs: p.broker.nowMs() + (time.Until(deadline) + clockMargin).Milliseconds(),
	}
}

// hasIssued reports whether an id is from one of this producer's frames.
func (p *producer) hasIssued(id ID) bool {
	return id.instance()-p.instance <= p.frames.Load()>>32
}

// batchesOf puts items into one batch for each queue, and gives them their ids.
func batchesOf(identity *pb.FrameIdentity, items []*item) ([]*pb.Batch, [][]*item) {
	groups := groupBy(items, (*item).queueKey)
	batches := make([]*pb.Batch, len(groups))
	position := uint32(0)
	for i, group := range groups {
		header := &pb.BatchHeader{
			Topic: group[0].topic, Queue: group[0].queue, QueueCount: group[0].queueCount,
			RecordLengths: make([]uint32, len(group)),
		}
		size := 0
		for j, it := range group {
			it.id = newID(identity.Instance, identity.Sequence, position)
			position++
			size += it.size()
			header.RecordLengths[j] = uint32(len(it.record))
			if it.deliveryTimeMs != 0 {
				if header.DeliveryTimesMs == nil {
					header.DeliveryTimesMs = make([]int64, len(group))
				}
				header.DeliveryTimesMs[j] = it.deliveryTimeMs
			}
		}
		// The records are encoded already. As unknown fields of the batch, they are sent as they are.
		encoded := make([]byte, 0, size)
		for _, it := range group {
			encoded = protowire.AppendBytes(protowire.AppendTag(encoded, 1, protowire.BytesType), it.record)
		}
		batches[i] = &pb.Batch{Header: header, Records: &pb.RecordBatch{}}
		batches[i].Records.ProtoReflect().SetUnknown(encoded)
	}
	return batches, groups
}

// publishFrame stores items of one shard as one frame.
func (p *producer) publishFrame(ctx context.Context, shard uint32, items []*item) error {
	deadline, _ := ctx.Deadline()
	for _, it := range items {
		it.frameDeadline = deadline
	}
	if items[0].request != nil {
		return p.publishRequest(ctx, shard, items[0])
	}
	request := &pb.PublishRequest{Identity: p.newIdentity(ctx)}
	request.Batches, _ = batchesOf(request.Identity, items)
	reply, err := p.exchange(ctx, shard, &pb.ProduceRequest{Request: &pb.ProduceRequest_Publish{Publish: request}})
	if err == nil && len(reply.GetPublish().GetBatches()) != len(request.Batches) {
		return errMismatch
	}
	return err
}

// prepareFrame completes a request with items of one shard, stores it, and gives the items their handles.
//
// The transactions that the frame begins count as open from before it is sent, so that no check fences them.
func (p *producer) prepareFrame(ctx context.Context, shard uint32, items []*item, request *pb.PrepareRequest) (*pb.PrepareReply, error) {
	request.ProducerGroup = p.client.config.Service
	request.CheckAfterMs = uint32(p.client.config.CheckAfter.Milliseconds())
	var groups [][]*item
	request.Batches, groups = batchesOf(request.Identity, items)
	transactions := items
	if request.GetCoordinator() != nil {
		transactions = nil
	} else if request.GetParticipants() != nil {
		transactions = items[:1]
	}
	p.setOpen(transactions, true)
	reply, err := p.exchange(ctx, shard, &pb.ProduceRequest{Request: &pb.ProduceRequest_Prepare{Prepare: request}})
	halves := reply.GetPrepare().GetBatches()
	if err == nil && len(halves) != len(groups) {
		err = errMismatch
	}
	if err != nil {
		p.setOpen(transactions, false)
		if errors.Is(err, ErrOutcomeUnknown) {
			// All messages of a joint frame are decided together, so the first stands for them.
			for _, it := range items[:max(len(transactions), 1)] {
				p.undecided.leave(it.id, request.Identity.DeadlineMs, p.broker.nowMs())
			}
		}
		return nil, err
	}
	for i, half := range halves {
		for record, it := range groups[i] {
			it.handle = handle{shard: half.Shard, index: half.Index, batch: half.Batch, record: uint32(record)}
		}
	}
	return reply.GetPrepare(), nil
}

// decideFrame stores the decisions of items of one shard. An item whose own decision is refused gets that error.
func (p *producer) decideFrame(ctx context.Context, shard uint32, items []*item) error {
	request, groups := p.decideRequest(shard, items)
	reply, err := p.exchange(ctx, shard, &pb.ProduceRequest{Request: &pb.ProduceRequest_Decide{Decide: request}})
	p.setOpen(items, false)
	if err != nil {
		return err
	}
	return noteResults(groups, reply.GetDecide())
}

// decideRequest returns the request for the decisions of items of one shard, and the items of each of its elements.
func (p *producer) decideRequest(shard uint32, items []*item) (*pb.DecideRequest, [][]*item) {
	// Opposite decisions about one half batch are kept apart, because no bit may be in both sets of a Decision.
	type decisionKey struct {
		index  uint64
		batch  uint32
		commit bool
	}
	groups := groupBy(items, func(it *item) decisionKey { return decisionKey{it.handle.index, it.handle.batch, it.commit} })
	request := &pb.DecideRequest{ProducerGroup: p.client.config.Service}
	for _, group := range groups {
		var bits []byte
		for _, it := range group {
			bits = withBit(bits, it.handle.record)
		}
		first := group[0]
		decision := &pb.Decision{
			Shard: shard, Index: first.handle.index, Batch: first.handle.batch,
			Instance: first.id.instance(), Sequence: first.id.sequence(), RollBackBits: bits,
		}
		if first.commit {
			decision.CommitBits, decision.RollBackBits = bits, nil
		}
		request.Decisions = append(request.Decisions, decision)
	}
	return request, groups
}

// noteResults gives each item whose decision is refused that error.
func noteResults(groups [][]*item, reply *pb.DecideReply) error {
	results := reply.GetResults()
	if len(results) != len(groups) {
		return errMismatch
	}
	for i, result := range results {
		for _, it := range groups[i] {
			switch {
			case result.Refusal != nil:
				it.refusal = refusalError(result.Refusal)
			case it.commit && hasBit(result.AlreadyRolledBackBits, it.handle.record):
				it.refusal = ErrAlreadyRolledBack
			case !it.commit && hasBit(result.AlreadyCommittedBits, it.handle.record):
				it.refusal = ErrAlreadyCommitted
			}
		}
	}
	return nil
}

// withBit adds a record to a bit set: record p is bit p%8 of byte p/8.
func withBit(bits []byte, record uint32) []byte {
	if missing := int(record/8) + 1 - len(bits); missing > 0 {
		bits = append(slices.Grow(bits, missing), make([]byte, missing)...)
	}
	bits[record/8] |= 1 << (record % 8)
	return bits
}

func hasBit(bits []byte, record uint32) bool {
	return int(record/8) < len(bits) && bits[record/8]>>(record%8)&1 == 1
}

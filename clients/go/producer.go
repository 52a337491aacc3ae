package tallymq

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// A lane sends at once when it is idle. While a frame is in flight it gathers items, and sends a further frame
	// only for fullFrame items, with at most laneWindow frames in flight.
	fullFrame  = 128
	laneWindow = 4
	// sharedFrameBytes keeps a shared frame within one Raft entry.
	sharedFrameBytes = 512 << 10
	// itemOverhead is what an item counts against the buffer, in addition to its record.
	itemOverhead = 256
	// lanesMax is the number of lanes from which a new combination of topics no longer gets one to share.
	lanesMax = 4_096
	// topicSeparator occurs in no topic's name.
	topicSeparator = " "
)

type kind uint8

const (
	publishing kind = iota
	preparing
	deciding
)

// item is a message or a decision on its way to the broker.
type item struct {
	outgoing
	queue, queueCount uint32
	isOrderedByKey    bool
	commit            bool
	deadline          time.Time
	// staysWithNext keeps the item in one frame with the next of its lane. Frames in flight can overtake one another.
	staysWithNext bool

	// The frame's sender sets these. A decision has its id and handle from the start.
	id            ID
	handle        handle
	refusal       error
	frameDeadline time.Time // only of a publish

	// Once the item is finished, err is its result and done is closed. A decision without a waiting caller has then,
	// which is called first.
	err  error
	done chan struct{}
	then func(error)
	// isFromCheck is set for a decision that repeats the answer to a check, and so is none of Flush's business.
	isFromCheck bool

	// lane.mu guards these.
	isSent, isFinished, isAbandoned bool
}

// laneKey names a lane. Only callers that need the same topics share a frame, so a topic that is paused or throttled
// holds up no other. A lane has one topic, or several for independent half messages, or none for decisions.
type laneKey struct {
	topics string
	shard  uint32
	kind   kind
}

// lane gathers the items that can share a frame. It has a goroutine only for each frame in flight.
type lane struct {
	laneKey
	mu      sync.Mutex
	pending []*item
	senders int
	// isCutting is set while a sender is about to take the pending items.
	isCutting bool
	linger    linger // only in a lane of decisions
}

// producer sends messages and decisions.
type producer struct {
	client    *Client
	broker    *broker
	instance  uint64
	frames    atomic.Uint64
	turn      atomic.Uint32 // spreads messages without a key over the queues
	buffer    *semaphore.Weighted
	busy      atomic.Int64 // the senders and the lingers of all lanes, and the joint prepares
	holds     keyHolds
	undecided undecided
	// lingerTime is the constant of that name, except in tests.
	lingerTime time.Duration

	lanesMu sync.RWMutex
	lanes   map[laneKey]*lane

	mu      sync.Mutex
	streams map[target]*produceStream
	// open has the transactions that this process will still decide.
	open map[ID]struct{}
}

func newProducer(client *Client) *producer {
	var random [8]byte
	rand.Read(random[:])
	return &producer{
		client: client, broker: client.broker, instance: cmp.Or(binary.BigEndian.Uint64(random[:]), 1),
		buffer: semaphore.NewWeighted(client.config.BufferBytes), lingerTime: lingerTime,
		lanes: map[laneKey]*lane{}, streams: map[target]*produceStream{}, open: map[ID]struct{}{},
	}
}

// send stores one message in a shared frame, and waits for the result.
func (p *producer) send(ctx context.Context, kind kind, message outgoing) (*item, error) {
	if err := p.holds.wait(ctx, message); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(p.client.config.Timeout)
	for retries := 0; ; retries++ {
		l, it, err := p.queueMessage(ctx, kind, message, deadline)
		if err != nil {
			return nil, err
		}
		if err = p.await(ctx, l, it); err == nil {
			return it, nil
		}
		if kind == publishing && it.key != "" && errors.Is(err, ErrOutcomeUnknown) {
			p.holds.hold(p.client.alive, it)
		}
		if again, err := p.pauseIfStale(ctx, err, retries, deadline); !again {
			return nil, err
		}
	}
}

// queueMessage adds a message to its lane, and returns that lane and the item to await.
func (p *producer) queueMessage(ctx context.Context, kind kind, message outgoing, deadline time.Time) (*lane, *item, error) {
	it := &item{outgoing: message, deadline: deadline, done: make(chan struct{})}
	shard, err := p.place(ctx, it)
	if err != nil {
		return nil, nil, err
	}
	if err := p.reserve(ctx, it.cost(), deadline); err != nil {
		return nil, nil, err
	}
	l := p.lane(laneKey{it.topic, shard, kind})
	if it.request != nil {
		l = &lane{laneKey: l.laneKey} // A request id needs a frame of its own.
	}
	p.add(l, it)
	return l, it, nil
}

// pauseIfStale reports whether to route messages again after an error, and otherwise returns the error to give up with.
func (p *producer) pauseIfStale(ctx context.Context, err error, retries int, deadline time.Time) (bool, error) {
	stale, ok := errors.AsType[*staleError](err)
	if !ok {
		return false, err
	}
	pause := backoff(retries, retryPauseMax)
	return time.Until(deadline) > pause && sleep(ctx, pause), unavailable(stale.cause)
}

// place chooses an item's queue, and returns the shard of that queue.
func (p *producer) place(ctx context.Context, it *item) (uint32, error) {
	if err := p.client.awaitDeclaration(ctx, it.topic); err != nil {
		return 0, err
	}
	route, err := p.broker.topic(ctx, it.topic)
	if err != nil {
		return 0, err
	}
	it.queueCount = uint32(len(route.QueueShards))
	it.isOrderedByKey = route.OrderedByKey
	switch {
	case it.key == "" && route.OrderedByKey:
		p.broker.topics.Delete(it.topic) // The topic may be recreated without key order.
		return 0, fmt.Errorf("%w: the topic %q is ordered by key, so each message needs a key", ErrInvalidMessage, it.topic)
	case it.request != nil:
		it.queue = queueOfRequest(it.outgoing, route)
	case it.key != "":
		it.queue = queueOfKey(it.key, it.queueCount)
	default:
		// A streak of messages goes to one queue, because a frame with few batches is cheaper.
		streak := uint32(p.instance) + p.turn.Add(1)/fullFrame
		it.queue = p.broker.view.Load().keylessQueue(streak, route, p.broker.nowMs())
	}
	return route.QueueShards[it.queue], nil
}

// placeAll returns an item for each message, with its queue and its shard.
func (p *producer) placeAll(ctx context.Context, messages []outgoing) (items []*item, err error) {
	items = make([]*item, len(messages))
	for i, message := range messages {
		items[i] = &item{outgoing: message}
		if items[i].handle.shard, err = p.place(ctx, items[i]); err != nil {
			return nil, err
		}
	}
	return items, nil
}

func (it *item) shard() uint32 { return it.handle.shard }

func (it *item) queueKey() queueKey { return queueKey{it.topic, it.queue} }

func (it *item) cost() int64 { return int64(len(it.record) + itemOverhead) }

// reserve waits for space in the buffer.
func (p *producer) reserve(ctx context.Context, bytes int64, deadline time.Time) error {
	if ctx.Err() == nil && p.buffer.TryAcquire(bytes) {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if err := p.buffer.Acquire(ctx, bytes); err != nil {
		return unavailable(fmt.Errorf("the message was not queued: %w", err))
	}
	return nil
}

func (p *producer) lane(key laneKey) *lane {
	p.lanesMu.RLock()
	l := p.lanes[key]
	p.lanesMu.RUnlock()
	if l != nil {
		return l
	}
	p.lanesMu.Lock()
	defer p.lanesMu.Unlock()
	if l = p.lanes[key]; l != nil {
		return l
	}
	l = &lane{laneKey: key}
	if len(p.lanes) < lanesMax || !strings.Contains(key.topics, topicSeparator) {
		p.lanes[key] = l
	}
	return l
}

func (p *producer) add(l *lane, items ...*item) {
	l.mu.Lock()
	l.pending = append(l.pending, items...)
	p.startSender(l)
	l.mu.Unlock()
}

// startSender starts a frame if one is due. The caller holds l.mu.
func (p *producer) startSender(l *lane) {
	isDue := len(l.pending) > 0 && l.senders == 0 || len(l.pending) >= fullFrame && l.senders < laneWindow
	if isDue && !l.isCutting {
		l.senders++
		l.isCutting = true
		p.busy.Add(1)
		go p.sendFrame(l)
	}
}

// await waits for an item's result. If ctx ends first, a message that is still queued is withdrawn.
func (p *producer) await(ctx context.Context, l *lane, it *item) error {
	select {
	case <-it.done:
		return it.err
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case it.isFinished:
		return it.err
	case l.kind == deciding:
		return unknownOutcome(ctx.Err()) // The decision is still sent.
	case !it.isSent:
		it.isAbandoned = true
		return unavailable(ctx.Err())
	case l.kind == preparing:
		p.undecided.add(it.done) // The transaction ends now, but its rollback must wait for the frame.
	}
	it.isAbandoned = true
	return unknownOutcome(ctx.Err())
}

// sendFrame takes the pending items of a lane, and sends them as one frame.
func (p *producer) sendFrame(l *lane) {
	defer p.busy.Add(-1)
	runtime.Gosched() // Callers that were woken together get into the same frame.
	items := p.cut(l)
	var err error
	if len(items) > 0 {
		latest := slices.MaxFunc(items, func(a, b *item) int { return a.deadline.Compare(b.deadline) })
		ctx, cancel := context.WithDeadline(p.client.alive, latest.deadline)
		switch l.kind {
		case publishing:
			err = p.publishFrame(ctx, l.shard, items)
		case preparing:
			_, err = p.prepareFrame(ctx, l.shard, items, &pb.PrepareRequest{Identity: p.newIdentity(ctx)})
		case deciding:
			err = p.decideFrame(ctx, l.shard, items)
		}
		cancel()
	}

	var reserved int64
	l.mu.Lock()
	for _, it := range items {
		it.isFinished, it.err = true, cmp.Or(err, it.refusal)
		reserved += it.cost()
	}
	l.senders--
	p.startSender(l)
	l.mu.Unlock()
	if l.kind != deciding {
		p.buffer.Release(reserved)
	}
	for _, it := range items {
		switch {
		case l.kind == deciding:
			p.finishDecision(it)
		case l.kind == publishing || !it.isAbandoned:
			close(it.done)
		case it.err == nil:
			p.rollBackAbandoned(&Half{p, it.id, it.handle}, it.done)
		default:
			p.undecided.finish(it.done)
		}
	}
}

// cut takes the items of the next frame from a lane.
func (p *producer) cut(l *lane) []*item {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isCutting = false
	count := fitting(l.pending, sharedFrameBytes)
	// Items that stay together fit into a frame by themselves, so the first of them remain.
	for count > 0 && l.pending[count-1].staysWithNext {
		count--
	}
	items := make([]*item, 0, count)
	for _, it := range l.pending[:count] {
		if it.isSent = true; it.isAbandoned {
			p.buffer.Release(it.cost())
		} else {
			items = append(items, it)
		}
	}
	l.pending = slices.Delete(l.pending, 0, count)
	p.startSender(l)
	return items
}

// decide stores a decision, and waits for the result.
func (p *producer) decide(ctx context.Context, half *Half, commit bool) error {
	it := p.decision(half, commit)
	return p.await(ctx, p.queueDecision(it), it)
}

// decideSoon stores a decision in the background, and then calls confirmed unless that is nil. After a failure, a
// check decides instead.
func (p *producer) decideSoon(half *Half, commit bool, confirmed func(ID)) {
	it := p.backgroundDecision(half, commit, confirmed)
	p.undecided.add(it.done)
	p.addLingering(p.decisionLane(it.shard()), it)
}

// confirmSoon is decideSoon for a commit with which this process has answered a check.
func (p *producer) confirmSoon(half *Half, confirmed func(ID)) {
	it := p.backgroundDecision(half, true, confirmed)
	it.isFromCheck = true
	p.queueDecision(it)
}

// rollBackAbandoned rolls back a half message that was stored after its caller had left, and then finishes done.
func (p *producer) rollBackAbandoned(half *Half, done chan struct{}) {
	it := p.backgroundDecision(half, false, nil)
	it.done = done
	p.queueDecision(it)
}

// repeatDecision queues a background decision again, after it was given up.
func (p *producer) repeatDecision(failed *item) {
	it := p.decision(&Half{p, failed.id, failed.handle}, failed.commit)
	it.then = failed.then
	p.queueDecision(it)
}

func (p *producer) backgroundDecision(half *Half, commit bool, confirmed func(ID)) *item {
	it := p.decision(half, commit)
	it.then = func(err error) {
		switch {
		case errors.Is(err, ErrAlreadyRolledBack) || errors.Is(err, ErrAlreadyCommitted):
			p.client.log.Error("tallymq: the database and the cluster disagree about a transaction",
				"id", half.id, "committed_in_database", commit, "error", err)
		case err != nil:
			p.client.logRarely(slog.LevelWarn, "", "tallymq: a decision was not stored; a check will decide",
				"id", half.id, "error", err)
		case confirmed != nil:
			confirmed(half.id)
		}
	}
	return it
}

// queueDecision adds a decision to its lane, and returns that lane. Lingering decisions leave with it.
func (p *producer) queueDecision(it *item) *lane {
	if !it.isFromCheck {
		p.undecided.add(it.done)
	}
	l := p.decisionLane(it.shard())
	p.sendLingering(l, it)
	return l
}

func (p *producer) finishDecision(it *item) {
	isDecided := it.err == nil || errors.Is(it.err, ErrAlreadyRolledBack) || errors.Is(it.err, ErrAlreadyCommitted)
	if isDecided {
		p.undecided.forget(it.id) // An earlier try may have been given up.
	} else if !it.isFromCheck {
		p.leaveStored(it.id)
		// A caller who got the error has left the outcome to its own check function.
		if it.then != nil {
			p.undecided.keepFailed(it)
		}
	}
	if it.then != nil {
		it.then(it.err)
	}
	p.undecided.finish(it.done)
}

// rollBackSoon rolls back stored items in the background.
func (p *producer) rollBackSoon(items []*item) {
	for _, it := range items {
		p.decideSoon(&Half{p, it.id, it.handle}, false, nil)
	}
}

func (p *producer) decision(half *Half, commit bool) *item {
	return &item{
		id: half.id, handle: half.handle, commit: commit, deadline: time.Now().Add(p.client.config.Timeout),
		done: make(chan struct{}),
	}
}

// awaitIdle waits until no frame is queued or in flight.
func (p *producer) awaitIdle(ctx context.Context) error {
	for p.busy.Load() > 0 {
		if !sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func (p *producer) setOpen(items []*item, isOpen bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, it := range items {
		if isOpen {
			p.open[it.id] = struct{}{}
		} else {
			delete(p.open, it.id)
		}
	}
}

// forget leaves a transaction to the checks, unless it has been decided.
func (p *producer) forget(id ID) {
	if p.isOpen(id) {
		p.setOpen([]*item{{id: id}}, false)
		p.leaveStored(id)
	}
}

// leaveStored tells Flush that this client will not decide a stored half message.
func (p *producer) leaveStored(id ID) {
	const storableUntilMs = 0
	p.undecided.leave(id, storableUntilMs, p.broker.nowMs())
}

func (p *producer) isOpen(id ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, isOpen := p.open[id]
	return isOpen
}

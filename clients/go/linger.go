package tallymq

import (
	"cmp"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// lingerTime is how long a decision waits for a frame of messages.
	lingerTime = 2 * time.Millisecond
	// lingersMax is how often it waits for so long while messages are queued, since their frame is certain to follow.
	lingersMax = 10
)

// linger has the background decisions of a shard that wait to be piggybacked on its next frame of messages, so that
// both share one group commit. lane.mu guards it.
//
// A decision lingers only if the previous one was still unanswered when a frame of messages followed. So an idle
// client, or one that waits for each message to arrive, sends every decision at once.
type linger struct {
	expectsFrame bool
	decisions    []*item
	timer        *time.Timer
	expiries     int
}

// decisionLane returns the lane of a shard's decisions.
func (p *producer) decisionLane(shard uint32) *lane {
	return p.lane(laneKey{shard: shard, kind: deciding})
}

// addLingering is add for a decision that no caller waits for.
func (p *producer) addLingering(l *lane, it *item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.linger.expectsFrame || len(l.linger.decisions) == fullFrame {
		p.stopLingering(l, it)
		return
	}
	if len(l.linger.decisions) == 0 {
		p.busy.Add(1)
		l.linger.timer = time.AfterFunc(p.lingerTime, func() { p.expireLinger(l) })
	}
	l.linger.decisions = append(l.linger.decisions, it)
}

// expireLinger sends the lingering decisions, unless they can wait for queued messages.
func (p *producer) expireLinger(l *lane) {
	isFrameCertain := p.hasQueuedMessages(l.shard)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.linger.decisions) == 0 {
		return // A frame has just taken them.
	}
	l.linger.expiries++
	if isFrameCertain && l.linger.expiries < lingersMax {
		l.linger.timer.Reset(p.lingerTime)
	} else {
		p.stopLingering(l)
	}
}

// hasQueuedMessages reports whether messages for a shard wait for their frame.
func (p *producer) hasQueuedMessages(shard uint32) bool {
	p.lanesMu.RLock()
	defer p.lanesMu.RUnlock()
	for key, l := range p.lanes {
		if key.shard == shard && key.kind != deciding && l.hasPending() {
			return true
		}
	}
	return false
}

func (l *lane) hasPending() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending) > 0
}

// sendLingering sends a lane's lingering decisions without a frame of messages, and with them any further decisions.
func (p *producer) sendLingering(l *lane, further ...*item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.stopLingering(l, further...)
}

// sendAllLingering sends the lingering decisions of all shards.
func (p *producer) sendAllLingering() {
	p.lanesMu.RLock()
	defer p.lanesMu.RUnlock()
	for key, l := range p.lanes {
		if key.kind == deciding {
			p.sendLingering(l)
		}
	}
}

// stopLingering makes the lingering decisions pending, and any further ones. The caller holds l.mu.
func (p *producer) stopLingering(l *lane, further ...*item) {
	l.pending = append(l.pending, l.linger.decisions...)
	l.pending = append(l.pending, further...)
	p.startSender(l)
	p.resetLinger(l)
}

// resetLinger forgets the lingering decisions, once a sender has them. The caller holds l.mu.
func (p *producer) resetLinger(l *lane) {
	if l.linger.timer != nil {
		l.linger.timer.Stop()
		p.busy.Add(-1)
	}
	l.linger = linger{}
}

// takeLingering returns the decisions to piggyback on a frame of messages that leaves now.
func (p *producer) takeLingering(l *lane) []*item {
	l.mu.Lock()
	defer l.mu.Unlock()
	decisions := l.linger.decisions
	if len(decisions) > 0 || l.senders > 0 {
		p.resetLinger(l)
		l.linger.expectsFrame = true
	}
	return decisions
}

// piggyback is the decisions that travel with one attempt of a frame of messages. The zero value has none.
type piggyback struct {
	lane *lane
	// decisions is nil once they are finished. groups has the same items, by their places in the request.
	decisions []*item
	groups    [][]*item
	replied   chan *pb.ProduceReply
}

// addPiggyback adds a shard's lingering decisions to a request. A call of endPiggyback must follow.
func (p *producer) addPiggyback(s *produceStream, shard uint32, request *pb.ProduceRequest, size int64) piggyback {
	if request.GetDecide() != nil || size > sharedFrameBytes || !s.acceptsPiggyback.Load() {
		return piggyback{}
	}
	carried := piggyback{lane: p.decisionLane(shard)}
	if carried.decisions = p.takeLingering(carried.lane); carried.decisions != nil {
		request.Piggyback, carried.groups = p.decideRequest(shard, carried.decisions)
		request.PiggybackCorrelation, carried.replied = s.expectReply()
	}
	return carried
}

// finishPiggyback finishes the decisions by their reply. After a refusal they get a frame of their own, which has the
// retries and the handling of errors.
func (p *producer) finishPiggyback(carried *piggyback, reply *pb.ProduceReply) {
	decisions := carried.decisions
	carried.decisions = nil
	if reply.GetDecide() == nil {
		p.add(carried.lane, decisions...)
		return
	}
	p.setOpen(decisions, false)
	err := noteResults(carried.groups, reply.GetDecide())
	for _, it := range decisions {
		it.err = cmp.Or(err, it.refusal)
		p.finishDecision(it)
	}
}

// endPiggyback ends the wait for the decisions' reply, since the attempt that carried them is over. Unanswered
// decisions are sent again, which is harmless if they were stored.
func (p *producer) endPiggyback(carried *piggyback) {
	if carried.decisions == nil {
		return
	}
	select {
	case reply := <-carried.replied:
		p.finishPiggyback(carried, reply)
	default:
		p.finishPiggyback(carried, nil)
	}
}

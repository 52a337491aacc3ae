package tallymq

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// pollInterval applies while no server pushes routes, and pollPause is the least time between two polls.
	pollInterval = 2 * time.Second
	pollPause    = 50 * time.Millisecond
	// silentHeartbeats is how many heartbeat intervals a stream of routes may be silent.
	silentHeartbeats = 2
	reopenPauseMax   = 30 * time.Second
	// patience is how long requests may fail before the client polls in spite of the stream. An election takes less.
	patience = 3 * time.Second
	// busyAnswer is longer than a node waits for an unknown topic.
	busyAnswer = 1500 * time.Millisecond
	busySpread = 15 * time.Second
	// calmAfter is the time without a failed request that ends a period of trouble.
	calmAfter = 2 * time.Second
	// clockToleranceMs allows for the time that a pushed route has spent in queues.
	clockToleranceMs = 5000
)

// trouble is a period in which requests fail or stall.
type trouble struct {
	began, noted, polled time.Time
	addresses            map[string]bool
}

func (t *trouble) note(address string) {
	if !t.isCurrent() {
		*t = trouble{began: time.Now(), addresses: map[string]bool{}}
	}
	t.noted = time.Now()
	t.addresses[address] = true
}

func (t *trouble) isCurrent() bool              { return time.Since(t.noted) < calmAfter }
func (t *trouble) involves(address string) bool { return t.isCurrent() && t.addresses[address] }

func (t *trouble) outlasts(limit time.Duration) bool {
	return t.isCurrent() && t.noted.Sub(t.began) >= limit
}

// watch is the stream on which one server pushes routes. broker.mu guards it.
type watch struct {
	address string // empty without a stream
	cancel  context.CancelFunc
	// After a stream has ended, no other is opened before retryAt, and an idle client asks for routes at resumeAt.
	retryAt, resumeAt time.Time
	failures          int
}

// isMissed reports whether there is no stream, and an idle client's turn to ask for routes has come.
func (w *watch) isMissed() bool { return w.address == "" && !time.Now().Before(w.resumeAt) }

// spread returns the time over which the broker's clients spread work that can wait. It is near 0 if they are few.
func (b *broker) spread() time.Duration {
	if time.Since(b.started) < time.Duration(b.busyUntil.Load()) {
		return busySpread
	}
	return time.Duration(b.spreadMs.Load()) * time.Millisecond
}

// noteAnswer takes the duration of a route request. A slow answer shows a storm before the servers have counted it.
func (b *broker) noteAnswer(took time.Duration) {
	var until time.Duration
	if took >= busyAnswer {
		until = time.Since(b.started) + 2*busySpread
	}
	b.busyUntil.Store(int64(until))
}

// isOverdue reports whether requests have been failing for longer than a change of leader explains. The caller holds
// b.mu.
func (b *broker) isOverdue() bool {
	return b.trouble.outlasts(patience + b.spread()/2)
}

// requestFailed polls after a request has failed or stalled, unless a new leader would be pushed. A node at which
// requests fail may be frozen or cut off. With many clients it is more likely busy, and gets time.
func (b *broker) requestFailed(at target) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.trouble.note(at.address)
	if conn := b.conns[at.address]; conn != nil {
		signal(conn.doubted)
	}
	isInvolved := b.trouble.involves(b.watch.address) || b.mustForward()
	isDoubted := isInvolved && b.trouble.outlasts(b.spread()/3-stuckAfter) || b.isOverdue()
	// Polls that only confirm the stream become rarer.
	isDue := time.Since(b.trouble.polled) >= min(time.Since(b.trouble.began)/2, reopenPauseMax)
	if b.watch.address == "" || isDoubted && isDue {
		b.trouble.polled = time.Now()
		signal(b.wake)
	} else {
		b.probeNodes()
	}
}

// streamFailed is requestFailed for a session or a subscription. All clients lose those at once, and no caller waits.
func (b *broker) streamFailed(at target, err *Error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	// A forwarder's loss of a leader is pushed. With a poll before each new stream, a proxy that alternates between two
	// gateways would give every stream to the same one.
	if at.forwards && err.Name != "NOT_LEADER" || b.watch.isMissed() {
		signal(b.wake)
	}
}

// monitor polls when it is woken, and periodically while no server pushes routes.
func (b *broker) monitor() {
	ctx := b.client.alive
	b.poll(ctx)
	close(b.polled)
	for sleep(ctx, max(pollPause, jitter(b.spread()/4))) {
		for isDue := false; !isDue; {
			select {
			case <-b.wake:
				isDue = true
			case <-time.After(jitter(pollInterval)):
				isDue = b.review()
			case <-ctx.Done():
				return
			}
		}
		b.poll(ctx)
	}
}

// review looks for failing connections, and reports whether a periodic poll is due.
func (b *broker) review() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.watch.address != "" {
		b.probeNodes()
	}
	return b.watch.isMissed() || b.isCutOff()
}

// isLeaderlessFor reports whether no route has named any leader for so long. The caller holds b.mu.
func (b *broker) isLeaderlessFor(limit time.Duration) bool {
	return !b.leaderlessSince.IsZero() && time.Since(b.leaderlessSince) >= limit
}

func (b *broker) poll(ctx context.Context) {
	began := time.Now()
	reply, entry, err := b.ask(ctx, 1, nil)
	b.client.breaker.notePoll(began, err)
	b.mu.Lock()
	if b.problem = err; err == nil {
		b.learn(reply, entry)
		b.offerWatch(reply, entry)
	}
	if err == nil {
		b.leaveIfCutOff()
	} else if statusError(err).Code != "" && statusError(err).suggestsOutage() {
		b.leaveRefusingEntry()
	}
	b.mu.Unlock()
	if isRejection(err) {
		b.client.logRarely(slog.LevelError, "", "tallymq: the broker rejects the client's credentials", "error", err)
	} else if err != nil {
		b.client.logRarely(slog.LevelWarn, "", "tallymq: no node answers", "error", err)
	}
}

// offerWatch watches the server that gave a reply, if there is no stream or its node is the worse choice. A client that
// forwards watches its entry. The caller holds b.mu.
func (b *broker) offerWatch(reply *pb.RouteReply, address string) {
	current := b.watch.address
	isBetter := current == "" || b.mustForward() || b.trouble.involves(current) && !b.trouble.involves(address)
	if !isBetter || address == current {
		return
	}
	if current != "" {
		b.watch.cancel()
		b.watch.address = ""
	}
	if time.Now().Before(b.watch.retryAt) {
		return
	}
	ctx, cancel := context.WithCancel(b.client.alive)
	b.watch.address = address
	b.watch.cancel = cancel
	select {
	case <-b.wake: // The stream's first route is as good as the poll that was asked for meanwhile.
	default:
	}
	b.client.background(func() {
		defer cancel()
		b.runWatch(ctx, address, reply)
	})
}

// runWatch serves one stream. Unless another stream takes its place, it then wakes the monitor at a random time.
func (b *broker) runWatch(ctx context.Context, address string, first *pb.RouteReply) {
	began := time.Now()
	err := b.readRoutes(ctx, address, first)
	b.mu.Lock()
	if ctx.Err() != nil {
		b.mu.Unlock()
		return
	}
	failures := b.watch.failures
	if time.Since(began) >= reopenPauseMax {
		failures = 0
	}
	b.busyUntil.Store(0) // The node may have been slow because it was starting or dying.
	turn := rand.N(b.spread()/2 + 1)
	b.watch = watch{failures: failures + 1, resumeAt: time.Now().Add(turn)}
	if failures > 0 {
		b.watch.retryAt = time.Now().Add(backoff(failures, reopenPauseMax))
	}
	b.mu.Unlock()
	b.doubt(address)
	b.client.log.Debug("tallymq: the stream of routes has ended", "from", address, "error", err)
	if !sleep(ctx, turn) {
		return
	}
	b.streamFailed(target{address: address}, statusError(err))
	b.mu.Lock()
	defer b.mu.Unlock()
	// The server has lost the cluster. It would take seconds more to refuse a poll.
	if address == b.entry && statusError(err).Name == "NOT_LEADER" {
		b.leaveRefusingEntry()
	}
}

// readRoutes learns from a stream until it ends or falls silent.
func (b *broker) readRoutes(ctx context.Context, address string, reply *pb.RouteReply) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limit := func() time.Duration {
		return silentHeartbeats*time.Duration(reply.HeartbeatMs)*time.Millisecond + b.spread()
	}
	silence := time.AfterFunc(limit(), cancel)
	defer silence.Stop()
	callCtx, conn, err := b.dial(ctx, target{address: address})
	if err != nil {
		return err
	}
	stream, err := pb.NewMessagingClient(conn).WatchRoutes(callCtx, &pb.WatchRoutesRequest{})
	if err != nil {
		return err
	}
	for {
		if reply, err = stream.Recv(); err != nil {
			return err
		}
		silence.Reset(limit())
		b.client.breaker.notePoll(time.Now(), nil)
		b.mu.Lock()
		if ctx.Err() == nil {
			b.problem = nil
			b.learn(reply, address)
			b.leaveIfCutOff()
		}
		b.mu.Unlock()
		// A pushed time may be old, so only a poll sets the clock.
		offMs := reply.TimeMs - b.nowMs()
		if max(offMs, -offMs) > clockToleranceMs && !b.clockIsExact.Load() {
			signal(b.wake)
		}
	}
}

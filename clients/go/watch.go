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

// watch is the stream on which one server pushes routes. cluster.mu guards it.
type watch struct {
	address string // empty without a stream
	cancel  context.CancelFunc
	// After a stream has ended, no other is opened before retryAt, and an idle client asks for routes at resumeAt.
	retryAt, resumeAt time.Time
	failures          int
}

// isMissed reports whether there is no stream, and an idle client's turn to ask for routes has come.
func (w *watch) isMissed() bool { return w.address == "" && !time.Now().Before(w.resumeAt) }

// spread returns the time over which the cluster's clients spread work that can wait. It is near 0 if they are few.
func (c *cluster) spread() time.Duration {
	if time.Since(c.started) < time.Duration(c.busyUntil.Load()) {
		return busySpread
	}
	return time.Duration(c.spreadMs.Load()) * time.Millisecond
}

// noteAnswer takes the duration of a route request. A slow answer shows a storm before the servers have counted it.
func (c *cluster) noteAnswer(reply *pb.RouteReply, took time.Duration) {
	var until time.Duration
	if took >= busyAnswer && reply.HeartbeatMs != 0 {
		until = time.Since(c.started) + 2*busySpread
	}
	c.busyUntil.Store(int64(until))
}

// isOverdue reports whether requests have been failing for longer than a change of leader explains. The caller holds
// c.mu.
func (c *cluster) isOverdue() bool {
	return c.trouble.outlasts(patience + c.spread()/2)
}

// requestFailed polls after a request has failed or stalled, unless a new leader would be pushed. A node at which
// requests fail may be frozen or cut off. With many clients it is more likely busy, and gets time.
func (c *cluster) requestFailed(at target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trouble.note(at.address)
	isInvolved := c.trouble.involves(c.watch.address) || c.mustForward()
	isDoubted := isInvolved && c.trouble.outlasts(c.spread()/3-stuckAfter) || c.isOverdue()
	// Polls that only confirm the stream become rarer.
	isDue := time.Since(c.trouble.polled) >= min(time.Since(c.trouble.began)/2, reopenPauseMax)
	if c.watch.address == "" || isDoubted && isDue {
		c.trouble.polled = time.Now()
		signal(c.wake)
	} else {
		c.probeNodes()
	}
}

// streamFailed is requestFailed for a session or a subscription. All clients lose those at once, and no caller waits.
func (c *cluster) streamFailed(at target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at.forwards || c.watch.isMissed() {
		signal(c.wake)
	}
}

// monitor polls when it is woken, and periodically while no server pushes routes.
func (c *cluster) monitor() {
	ctx := c.client.alive
	c.poll(ctx)
	close(c.polled)
	for sleep(ctx, max(pollPause, jitter(c.spread()/4))) {
		for isDue := false; !isDue; {
			select {
			case <-c.wake:
				isDue = true
			case <-time.After(jitter(pollInterval)):
				isDue = c.review()
			case <-ctx.Done():
				return
			}
		}
		c.poll(ctx)
	}
}

// review looks for failing connections, and reports whether a periodic poll is due.
func (c *cluster) review() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watch.address != "" {
		c.probeNodes()
	}
	return c.watch.isMissed()
}

func (c *cluster) poll(ctx context.Context) {
	reply, entry, err := c.ask(ctx, 1, nil)
	c.mu.Lock()
	if c.problem = err; err == nil {
		c.learn(reply, entry)
		c.offerWatch(reply, entry)
	}
	c.mu.Unlock()
	if err != nil {
		c.client.logRarely(slog.LevelWarn, "", "tallymq: no node answers", "error", err)
	}
}

// offerWatch watches the server that gave a reply, if there is no stream or its node is the worse choice. A client that
// forwards watches its entry. The caller holds c.mu.
func (c *cluster) offerWatch(reply *pb.RouteReply, address string) {
	current := c.watch.address
	isBetter := current == "" || c.mustForward() || c.trouble.involves(current) && !c.trouble.involves(address)
	if !isBetter || address == current {
		return
	}
	if current != "" {
		c.watch.cancel()
		c.watch.address = ""
	}
	if reply.HeartbeatMs == 0 || time.Now().Before(c.watch.retryAt) {
		return
	}
	ctx, cancel := context.WithCancel(c.client.alive)
	c.watch.address = address
	c.watch.cancel = cancel
	select {
	case <-c.wake: // The stream's first route is as good as the poll that was asked for meanwhile.
	default:
	}
	c.client.background(func() {
		defer cancel()
		c.runWatch(ctx, address, reply)
	})
}

// runWatch serves one stream. Unless another stream takes its place, it then wakes the monitor at a random time.
func (c *cluster) runWatch(ctx context.Context, address string, first *pb.RouteReply) {
	began := time.Now()
	err := c.readRoutes(ctx, address, first)
	c.mu.Lock()
	if ctx.Err() != nil {
		c.mu.Unlock()
		return
	}
	failures := c.watch.failures
	if time.Since(began) >= reopenPauseMax {
		failures = 0
	}
	c.busyUntil.Store(0) // The node may have been slow because it was starting or dying.
	turn := rand.N(c.spread()/2 + 1)
	c.watch = watch{failures: failures + 1, resumeAt: time.Now().Add(turn)}
	if failures > 0 {
		c.watch.retryAt = time.Now().Add(backoff(failures, reopenPauseMax))
	}
	c.mu.Unlock()
	c.client.log.Debug("tallymq: the stream of routes has ended", "from", address, "error", err)
	if sleep(ctx, turn) {
		c.streamFailed(target{address: address})
	}
}

// readRoutes learns from a stream until it ends or falls silent.
func (c *cluster) readRoutes(ctx context.Context, address string, reply *pb.RouteReply) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limit := func() time.Duration {
		return silentHeartbeats*time.Duration(reply.HeartbeatMs)*time.Millisecond + c.spread()
	}
	silence := time.AfterFunc(limit(), cancel)
	defer silence.Stop()
	callCtx, conn, err := c.dial(ctx, target{address: address})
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
		c.mu.Lock()
		if ctx.Err() == nil {
			c.problem = nil
			c.learn(reply, address)
		}
		c.mu.Unlock()
		// A pushed time may be old, so only a poll sets the clock.
		offMs := reply.TimeMs - c.nowMs()
		if max(offMs, -offMs) > clockToleranceMs && !c.clockIsExact.Load() {
			signal(c.wake)
		}
	}
}

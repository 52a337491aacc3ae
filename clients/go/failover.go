package tallymq

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	pb "tallymq.example/tallymq/tallymqv1"
)

// An address may stand for several nodes, and a NAT may have forgotten a connection, so a new connection can work where
// the old one does not. The old one is closed only for a successor that has done better. A busy node, or a pause of
// this process, delays both alike, and so closes nothing.

const (
	// successorTime is how long the first successor gets to connect and answer. Each further one gets stuckAfter more.
	successorTime = 1500 * time.Millisecond
	// answerGrace is how long after its successor the old connection may still answer.
	answerGrace = 100 * time.Millisecond
	// slowLinkRate is the bytes per second of the slowest link on which an upload is not mistaken for silence.
	slowLinkRate = 64 << 10
	// The pause between two searches for a server that knows a leader begins at searchPauseMin, and doubles.
	searchPauseMin = time.Second
	searchPauseMax = 8 * time.Second
	// searchTries is the most new connections of one search. A balancer may choose the same server again.
	searchTries = 3
)

// doubt has the connection to an address examined if it is quiet.
func (b *broker) doubt(address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if conn := b.conns[address]; conn != nil {
		signal(conn.doubted)
	}
}

// guard examines a connection when it is doubted, and when gRPC's ping has got no answer.
func (b *broker) guard(conn *connection) {
	const pingOverdue = pingAfter + stuckAfter
	for {
		pause := pingOverdue - conn.quiet()
		if pause <= 0 { // The connection is down.
			pause = pingAfter
		}
		quietMin := stuckAfter
		select {
		case <-conn.doubted:
		case <-time.After(pause):
			quietMin = pingOverdue
		case <-conn.open.Done():
			return
		}
		state := conn.GetState()
		if (state == connectivity.Ready || state == connectivity.Connecting) && conn.quiet() >= quietMin {
			b.examine(conn)
		}
	}
}

// examine calls the server on a quiet connection. While nothing at all arrives there, it tries new connections.
func (b *broker) examine(conn *connection) {
	heard := conn.heard.Load()
	ctx, cancel := context.WithCancel(conn.open)
	defer cancel()
	go func() {
		conn.checkHealth(ctx) // It also returns when gRPC gives the connection up.
		cancel()
	}()
	staysQuietFor := func(limit time.Duration) bool { return sleep(ctx, limit) && conn.heard.Load() == heard }
	// The call may be queued behind large frames. With many clients, the node is more likely busy than gone.
	upload := time.Duration(b.unansweredBytes.Load()) * time.Second / slowLinkRate
	if !staysQuietFor(stuckAfter + upload + b.spread()/2) {
		return
	}
	defer conn.isSilent.Store(false)
	for limit := successorTime + b.spread()/2; ; limit += stuckAfter {
		next, err := b.client.newConnection(conn.address, conn.dialer)
		if err != nil {
			return
		}
		trial, endTrial := context.WithTimeout(ctx, limit)
		// gRPC's core accepts a connection however busy the node is.
		isAccepted := next.awaitReady(trial)
		isBetter := isAccepted && next.checkHealth(trial)
		endTrial()
		isQuiet := staysQuietFor(answerGrace)
		if isQuiet && isBetter {
			b.replace(conn, next, "the old one is silent")
			return
		}
		next.close()
		if !isQuiet {
			return
		}
		conn.isSilent.Store(!isAccepted)
		b.mu.Lock()
		b.probeNodes()
		b.mu.Unlock()
	}
}

// checkHealth makes a call that costs a server little and needs no credentials. It reports whether any answer came.
func (c *connection) checkHealth(ctx context.Context) bool {
	_, err := grpc_health_v1.NewHealthClient(c).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	return !slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled}, status.Code(err))
}

// replace closes a connection, whose calls and streams then start again on its successor.
func (b *broker) replace(old, next *connection, reason string) {
	b.mu.Lock()
	if old.open.Err() != nil {
		b.mu.Unlock()
		next.close()
		return
	}
	old.setEnded()
	for _, other := range b.conns {
		signal(other.doubted) // A NAT that has forgotten one connection has probably forgotten all.
	}
	b.adopt(next)
	b.mu.Unlock()
	signal(b.wake)
	b.client.logRarely(slog.LevelInfo, old.address, "tallymq: using a new connection, because "+reason, "address", old.address)
	old.close()
}

// search is the state of the search for a server that knows a leader. broker.mu guards it.
type search struct {
	isRunning bool
	pause     time.Duration
	nextAt    time.Time
}

// leaveIfCutOff looks behind the entry's address for another server, if the present one answers but has lost the
// cluster. The caller holds b.mu.
func (b *broker) leaveIfCutOff(address string) {
	conn := b.conns[address]
	isDue := b.isLeaderlessFor(patience+b.spread()) || b.problem != nil
	// At a node's own address, a new connection would reach the same node.
	if conn == nil || !isDue || b.route != nil && isAtOwnAddress(b.route, address) {
		return
	}
	if b.search.isRunning || time.Now().Before(b.search.nextAt) || conn.state() != connectivity.Ready {
		return
	}
	b.search.isRunning = true
	b.client.background(func() {
		for range searchTries {
			if b.tryAnotherServer(conn) {
				break
			}
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		pause := min(max(2*b.search.pause, searchPauseMin), searchPauseMax)
		b.search = search{pause: pause, nextAt: time.Now().Add(jitter(pause + b.spread()))}
	})
}

// tryAnotherServer replaces a connection if a new one to the same address leads to a server that knows a leader. It
// reports whether it has done so.
func (b *broker) tryAnotherServer(conn *connection) bool {
	next, err := b.client.newConnection(conn.address, conn.dialer)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(conn.open, probeTimeout)
	defer cancel()
	var route pb.RouteReply
	if ctx, err = b.withMetadata(ctx, target{}); err == nil {
		err = next.Invoke(ctx, pb.Messaging_Route_FullMethodName, &pb.RouteRequest{}, &route)
	}
	if err != nil || !namesLeader(&route) {
		next.close()
		return false
	}
	b.replace(conn, next, "the old one leads to a server that knows no leader")
	return true
}

func namesLeader(route *pb.RouteReply) bool {
	return slices.ContainsFunc(route.Shards, func(shard *pb.RouteShard) bool { return shard.Leader != "" })
}

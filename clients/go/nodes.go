package tallymq

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	probeTimeout = 3 * time.Second
	// probePause is the least time between two probes of a node that cannot be reached.
	probePause = 500 * time.Millisecond
	// connectTime is how long a node of a cluster with few clients may take to accept a connection.
	connectTime = 250 * time.Millisecond
	// startToleranceMs allows for a node reading its clock and its uptime one after the other.
	startToleranceMs = 500
)

// reach says how a node can be reached.
type reach int

const (
	// down is a node that has not answered.
	down reach = iota
	// direct is a node that answers at the address that it advertises.
	direct
	// hidden is a node that answers only forwarded calls, as behind a load balancer or in a container.
	hidden
)

// node is a member of the cluster. broker.mu guards all but its name and address.
type node struct {
	name, address string
	reach         reach
	wasDirect     bool
	isProbing     bool
	probed        time.Time
	// isDisconnected is set if the entry cannot forward to the node.
	isDisconnected bool
}

func (n *node) setReach(found reach) {
	n.reach = found
	n.wasDirect = found == direct || n.wasDirect && found == down
}

// isAtOwnAddress reports whether a route came from a node at an address that it, and no other node, advertises.
func isAtOwnAddress(route *pb.RouteReply, entry string) bool {
	names := map[string]string{}
	for _, n := range route.Nodes {
		names[n.ClientAddress] = n.Node
	}
	return route.Node != "" && names[entry] == route.Node && len(names) == len(route.Nodes)
}

// probeNodes finds out in the background how to reach the nodes that are in doubt. The caller holds b.mu.
func (b *broker) probeNodes() {
	for _, n := range b.nodes {
		if n.address == b.entry {
			n.setReach(direct)
		} else if !n.isProbing && time.Since(n.probed) >= probePause && b.isInDoubt(n) {
			n.isProbing = true
			b.client.background(func() { b.findReach(n) })
		}
	}
}

// isInDoubt reports whether a node needs a probe. The caller holds b.mu.
func (b *broker) isInDoubt(n *node) bool {
	state := connectivity.Idle
	if conn := b.conns[n.address]; conn != nil {
		state = conn.state()
	}
	switch {
	case n.reach != direct:
		return true
	case b.isOverdue():
		return state != connectivity.Ready
	}
	// Only a leader is a reason to forward, and the entry tells which nodes are dead.
	isFailing := state != connectivity.Ready && state != connectivity.Idle
	return isFailing && !n.isDisconnected && b.view.Load().leads(target{address: n.address})
}

// findReach probes a node. One that has answered before first gets time to accept a connection, since it may have
// restarted, with all clients connecting at once.
func (b *broker) findReach(n *node) {
	b.mu.Lock()
	before := *n
	b.mu.Unlock()
	if before.wasDirect {
		b.awaitConnection(n.address, connectTime+b.spread()/2)
	}
	b.mu.Lock()
	entry := b.entry
	isInDoubt := b.isInDoubt(n)
	b.mu.Unlock()
	found := direct
	if isInDoubt {
		found = b.probe(&before, entry)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	n.setReach(found)
	n.isProbing = false
	n.probed = time.Now()
	b.publishView()
	b.noteCutOff()
}

// awaitConnection reports whether the connection to an address is ready within a time.
func (b *broker) awaitConnection(address string, limit time.Duration) bool {
	conn, err := b.conn(address)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(b.client.alive, limit)
	defer cancel()
	return conn.awaitReady(ctx)
}

// isSilent reports whether an address answers neither on its connection nor on a new one.
func (b *broker) isSilent(address string) bool {
	conn, err := b.conn(address)
	return err == nil && conn.isSilent.Load()
}

// probe asks for a node's report, both at its address and by way of the entry. The start times in the two reports
// tell the node from its namesake in another cluster, which differs in nothing else if both keep the default names.
func (b *broker) probe(n *node, entry string) reach {
	// While its address leads nowhere, a node that is hidden or dead costs the broker no call.
	if (n.reach == hidden || n.isDisconnected) && !b.awaitConnection(n.address, connectTime) {
		// A hidden node stays so, because another entry may still reach it.
		if n.reach == hidden {
			return hidden
		}
		return down
	}
	ctx, cancel := context.WithTimeout(b.client.alive, probeTimeout)
	defer cancel()
	const method = pb.Admin_GetNode_FullMethodName
	var found, expected pb.GetNodeReply
	// A caller without the right to read reports is refused, which still shows that a node has answered.
	isDenied := func(err error) bool { return err != nil && statusError(err).Name == "PERMISSION_DENIED" }
	forwarded := make(chan error, 1)
	go func() {
		ctx := metadata.AppendToOutgoingContext(ctx, "tallymq-forward", "node:"+n.name)
		err := b.invoke(ctx, target{address: entry}, method, &pb.GetNodeRequest{}, &expected)
		// The node has had the time to answer the entry, so its silence towards this client is not due to load.
		if (err == nil || isDenied(err)) && b.isSilent(n.address) {
			cancel()
		}
		forwarded <- err
	}()
	directErr := b.invoke(ctx, target{address: n.address}, method, &pb.GetNodeRequest{}, &found)
	forwardedErr := <-forwarded
	startMs := func(reply *pb.GetNodeReply) int64 {
		return reply.GetReport().GetTimeMs() - int64(reply.GetReport().GetUptimeMs())
	}
	switch {
	case isDenied(directErr):
		return direct
	case isRejection(directErr) && isRejection(forwardedErr):
		return n.reach // That says nothing about the node, and a publish must get the same error.
	case status.Code(directErr) == codes.DeadlineExceeded && n.reach != hidden && b.awaitConnection(n.address, 0):
		// gRPC accepts a connection however busy the node is. Forwarding to it would only add load.
		if n.wasDirect {
			return direct
		}
		return down
	case directErr != nil && (forwardedErr == nil || isDenied(forwardedErr)):
		return hidden
	case directErr != nil:
		return down
	case found.GetNode().GetNode() != n.name:
		return hidden
	case forwardedErr == nil && max(startMs(&found)-startMs(&expected), startMs(&expected)-startMs(&found)) > startToleranceMs:
		return hidden
	}
	return direct
}

// dial returns the connection to a target, and a context with the metadata of a call to it.
func (b *broker) dial(ctx context.Context, at target) (context.Context, *connection, error) {
	conn, err := b.conn(at.address)
	if err != nil {
		return nil, nil, notSent("%v", err)
	}
	ctx, err = b.withMetadata(ctx, at)
	return ctx, conn, err
}

func (b *broker) withMetadata(ctx context.Context, at target) (context.Context, error) {
	if name := *b.clusterName.Load(); name != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "tallymq-cluster", name)
	}
	if at.forwards {
		ctx = metadata.AppendToOutgoingContext(ctx, "tallymq-forward", "leader")
	}
	if source := b.client.config.Token; source != nil {
		token, err := source(ctx)
		if err != nil {
			return nil, notSent("Config.Token failed: %v", err)
		}
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", bearer(token))
	}
	return ctx, nil
}

// invoke makes one attempt of a unary call.
func (b *broker) invoke(ctx context.Context, at target, method string, request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return b.call(ctx, at, method, request, reply)
}

// call is invoke without a time limit of its own.
func (b *broker) call(ctx context.Context, at target, method string, request, reply any) error {
	for renewals := 0; ; renewals++ {
		callCtx, conn, err := b.dial(ctx, at)
		if err != nil {
			return err
		}
		err = b.client.renewToken(callCtx, conn.explain(conn.Invoke(callCtx, method, request, reply)))
		if err == nil || renewals == renewalsMax {
			return err
		}
		// All calls are idempotent. One that was cut off by a new connection is no sign of an outage.
		wasReplaced := conn.open.Err() != nil && ctx.Err() == nil
		if !wasReplaced && !statusError(err).hasNewToken {
			return err
		}
	}
}

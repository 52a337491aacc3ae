package tallymq

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "tallymq.example/tallymq/tallymqv1"
)

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// forgetfulListener drops what the server writes to its first sockets, as many as forgotten says.
type forgetfulListener struct {
	net.Listener
	accepted, forgotten atomic.Int64
}

func (l *forgetfulListener) Accept() (net.Conn, error) {
	socket, err := l.Listener.Accept()
	return forgetfulSocket{socket, l, l.accepted.Add(1)}, err
}

type forgetfulSocket struct {
	net.Conn
	listener *forgetfulListener
	number   int64
}

func (s forgetfulSocket) Write(data []byte) (int, error) {
	if s.number <= s.listener.forgotten.Load() {
		return len(data), nil
	}
	return s.Conn.Write(data)
}

// connectTo starts a server with a health service, and returns a ready connection to it.
func connectTo(t *testing.T, listener net.Listener, options ...grpc.ServerOption) (*broker, *connection) {
	server := grpc.NewServer(options...)
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	address := listener.Addr().String()
	b := newBroker(&Client{alive: t.Context(), log: slog.New(slog.DiscardHandler), config: Config{Nodes: []string{address}}})
	t.Cleanup(b.close)
	conn, err := b.conn(address)
	if err != nil || !b.awaitConnection(address, time.Minute) {
		t.Fatal("no connection: ", err)
	}
	return b, conn
}

// examineWhileOpen repeats an examination, since the last bytes of the handshake can end the first.
func examineWhileOpen(b *broker, conn *connection, isDone func() bool) {
	for deadline := time.Now().Add(time.Minute); conn.open.Err() == nil && !isDone() && time.Now().Before(deadline); {
		b.examine(conn)
	}
}

func TestASilentConnectionIsReplacedEvenIfItsFirstSuccessorIsSilentToo(t *testing.T) {
	t.Parallel()
	listener := &forgetfulListener{Listener: listen(t)}
	b, old := connectTo(t, listener)
	listener.forgotten.Store(2)
	examineWhileOpen(b, old, func() bool { return false })
	next, _ := b.conn(old.address)
	if next == old || !next.checkHealth(t.Context()) {
		t.Error("the connection was not replaced by one that works")
	}
}

func TestTheConnectionToABusyServerStays(t *testing.T) {
	t.Parallel()
	listener := &forgetfulListener{Listener: listen(t)}
	// The server answers no call until the client has given up its first successor.
	isBusy := func() bool { return listener.accepted.Load() < 3 }
	b, old := connectTo(t, listener, grpc.StaticStreamWindowSize(1<<20), grpc.UnaryInterceptor(
		func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if isBusy() {
				for isBusy() && sleep(ctx, time.Millisecond) {
				}
				return handle(ctx, request)
			}
			<-ctx.Done() // Calls are answered in their order, and the test ends before these.
			return nil, ctx.Err()
		}))
	examineWhileOpen(b, old, func() bool { return !isBusy() })
	if next, _ := b.conn(old.address); next != old || isBusy() {
		t.Error("the connection was replaced, or no successor was tried")
	}
}

// balancedServers stands for a balancer whose first two connections lead to a node that has lost its peers.
type balancedServers struct {
	pb.UnimplementedMessagingServer
	mu      sync.Mutex
	callers []string
}

func (s *balancedServers) Route(ctx context.Context, _ *pb.RouteRequest) (*pb.RouteReply, error) {
	caller, _ := peer.FromContext(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.callers, caller.Addr.String()) {
		s.callers = append(s.callers, caller.Addr.String())
	}
	shard := &pb.RouteShard{Term: 1}
	if slices.Index(s.callers, caller.Addr.String()) >= 2 {
		shard.Leader = "node-1"
	}
	return &pb.RouteReply{HeartbeatMs: 2000, Shards: []*pb.RouteShard{shard}}, nil
}

func TestAClientLeavesAServerThatKnowsNoLeader(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	server := grpc.NewServer()
	pb.RegisterMessagingServer(server, &balancedServers{})
	go server.Serve(listener)
	defer server.Stop()
	client, err := NewClient(Config{Nodes: []string{listener.Addr().String()}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(t.Context())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for knowsLeader := false; !knowsLeader; {
		if !sleep(ctx, pollPause) {
			t.Fatal("the client has stayed on its first connection")
		}
		client.broker.mu.Lock()
		knowsLeader = client.broker.shards[0].GetLeader() != ""
		client.broker.mu.Unlock()
	}
}

// oldServer answers as a release that pushes no routes, and would ignore options.
type oldServer struct {
	pb.UnimplementedMessagingServer
}

func (oldServer) Route(context.Context, *pb.RouteRequest) (*pb.RouteReply, error) {
	return &pb.RouteReply{Shards: []*pb.RouteShard{{Leader: "node-1", Term: 1}}}, nil
}

func TestAServerIsJudgedByTheReleaseThatItNames(t *testing.T) {
	t.Parallel()
	for release, want := range map[string]bool{"": false, "0.9.0": true, "0.11.0": false, "1.0.0rc1": false} {
		equal(t, isTooOld(&pb.RouteReply{Release: release, HeartbeatMs: 1}), want)
	}
}

func TestAServerThatIsTooOldIsRefusedByName(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	server := grpc.NewServer()
	pb.RegisterMessagingServer(server, oldServer{})
	go server.Serve(listener)
	defer server.Stop()
	address := listener.Addr().String()
	client, err := NewClient(Config{Nodes: []string{address}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(t.Context())
	_, err = client.Publish(t.Context(), Message{Topic: "orders"})
	equal(t, fmt.Sprint(err), "tallymq: UPGRADE_UNFINISHED: "+address+" is too old for this client. "+serversFirst)
}

// gateway answers for two shards whose leaders the client cannot reach. It notes each connection.
type gateway struct {
	pb.UnimplementedMessagingServer
	// lacksLeader tells by a connection's number, from 0, whether it leads to a server that has lost the second leader.
	lacksLeader func(connection int) bool
	isIsolated  bool
	mu          sync.Mutex
	callers     []string
}

func (g *gateway) Route(ctx context.Context, _ *pb.RouteRequest) (*pb.RouteReply, error) {
	if g.isIsolated {
		return nil, status.Error(codes.Unavailable, "no link to any node")
	}
	caller, _ := peer.FromContext(ctx)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Contains(g.callers, caller.Addr.String()) {
		g.callers = append(g.callers, caller.Addr.String())
	}
	isLost := g.lacksLeader(slices.Index(g.callers, caller.Addr.String()))
	return &pb.RouteReply{
		HeartbeatMs: 2000,
		Nodes: []*pb.RouteNode{
			{Node: "node-1", ClientAddress: "127.0.0.1:1"},
			{Node: "node-2", ClientAddress: "127.0.0.1:2", Disconnected: isLost},
		},
		Shards: []*pb.RouteShard{{Shard: 0, Leader: "node-1", Term: 1}, {Shard: 1, Leader: "node-2", Term: 1}},
	}, nil
}

// nodeReports answers the forwarded half of a probe.
type nodeReports struct{ pb.UnimplementedAdminServer }

func (nodeReports) GetNode(context.Context, *pb.GetNodeRequest) (*pb.GetNodeReply, error) {
	return &pb.GetNodeReply{}, nil
}

// forwardThrough starts an idle client of a gateway, and returns it once its broker meets a condition.
func forwardThrough(t *testing.T, g *gateway, isMet func(*broker) bool) *Client {
	listener := listen(t)
	server := grpc.NewServer()
	pb.RegisterMessagingServer(server, g)
	pb.RegisterAdminServer(server, nodeReports{})
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	client, err := NewClient(Config{Nodes: []string{listener.Addr().String()}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(context.Background()) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for isDone := false; !isDone; {
		if !sleep(ctx, pollPause) {
			t.Fatal("the client has not reached the expected state")
		}
		client.broker.mu.Lock()
		isDone = isMet(client.broker)
		client.broker.mu.Unlock()
	}
	return client
}

func TestAnIdleClientLeavesAGatewayThatLacksOneLeader(t *testing.T) {
	t.Parallel()
	g := &gateway{lacksLeader: func(connection int) bool { return connection < 2 }}
	forwardThrough(t, g, func(b *broker) bool { return b.route != nil && !b.nodes["node-2"].isDisconnected })
}

func TestAClientKeepsItsConnectionIfEveryGatewayLacksTheSameLeader(t *testing.T) {
	t.Parallel()
	g := &gateway{lacksLeader: func(int) bool { return true }}
	var first, last *connection
	var connections int
	forwardThrough(t, g, func(b *broker) bool {
		last = b.conns[b.entry]
		first = cmp.Or(first, last)
		g.mu.Lock()
		defer g.mu.Unlock()
		connections = len(g.callers)
		return b.search.pause == 2*searchPauseMin && !b.search.isRunning
	})
	if last != first {
		t.Error("the client has moved to a server that is no better")
	}
	if want := 1 + 2*searchTries; connections != want {
		t.Errorf("got %d connections after two searches, want %d", connections, want)
	}
}

func TestSlowAnswersOfAGatewayThatHasLostALeaderDoNotDelayTheSearch(t *testing.T) {
	t.Parallel()
	g := &gateway{lacksLeader: func(int) bool { return true }}
	b := forwardThrough(t, g, func(b *broker) bool { return b.route != nil }).broker
	b.mu.Lock()
	defer b.mu.Unlock()
	b.noteAnswer(busyAnswer)
	b.learn(b.route, b.entry)
	if limit := b.cutOffLimit(); limit >= patience {
		t.Errorf("the client would stay for %v", limit)
	}
}

func TestOnlyAClientWhoseRequestsFailGivesUpOneShardForAnother(t *testing.T) {
	t.Parallel()
	own := &pb.RouteReply{Shards: []*pb.RouteShard{{Shard: 0, Leader: "node-1"}, {Shard: 1}}}
	other := &pb.RouteReply{Shards: []*pb.RouteShard{{Shard: 0}, {Shard: 1, Leader: "node-2"}}}
	b := &broker{entry: "gateway:7080", route: own, served: 1}
	if b.isBetter(other) {
		t.Error("an idle client would move")
	}
	b.trouble.note(b.entry)
	if !b.isBetter(other) {
		t.Error("a client whose requests fail would stay")
	}
	if b.isBetter(own) {
		t.Error("the client would move to a server that lacks the same leader")
	}
}

func TestSearchesThatGetNoRouteBackOffOnlyAfterSeveral(t *testing.T) {
	t.Parallel()
	b := forwardThrough(t, &gateway{isIsolated: true}, func(b *broker) bool {
		b.search.nextAt = time.Time{}
		b.leaveRefusingEntry()
		return b.search.pause > searchPauseMin
	}).broker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.search.unanswered <= unansweredSearchesMax {
		t.Errorf("the pause has grown after %d searches", b.search.unanswered)
	}
}

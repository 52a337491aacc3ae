package tallymq

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "tallymq.example/tallymq/tallymqv1"
)

func TestAnOfferHoldsOnlyForANodeThatIsReachedDirectly(t *testing.T) {
	for _, c := range []struct{ host, local, remote, want string }{
		{"10.0.0.1", "10.0.0.9:5000", "10.0.0.1:7070", "10.0.0.1:7072"},
		{"0.0.0.0", "10.0.0.9:5000", "10.0.0.1:7070", "10.0.0.1:7072"},
		{"::", "[fd00::9]:5000", "[fd00::1]:7070", "[fd00::1]:7072"},
		{"fe80::1", "[fe80::9%eth0]:5000", "[fe80::1%eth0]:7070", "[fe80::1%eth0]:7072"},
		{"0.0.0.0", "10.0.0.9:5001", "10.0.0.1:7070", ""},
		{"0.0.0.0", "10.0.0.9:5000", "10.0.0.1:17070", ""},
		{"127.0.0.1", "10.0.0.9:5000", "10.0.0.1:7070", ""},
		{"::", "10.0.0.9:5000", "10.0.0.1:7070", ""},
		{"node-1", "10.0.0.9:5000", "10.0.0.1:7070", ""},
	} {
		offer := &pb.LightOffer{Host: c.host, Port: 7072, GrpcPort: 7070, ClientPort: 5000}
		address := func(text string) net.Addr { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(text)) }
		got, isDirect := lightAddress(offer, address(c.local), address(c.remote))
		if isDirect != (c.want != "") || isDirect && got != c.want {
			t.Errorf("%v: got %q and %v", c, got, isDirect)
		}
	}
}

// offeringNode answers each frame on gRPC, and offers the light transport at a listener that the test serves.
type offeringNode struct {
	pb.UnimplementedMessagingServer
	server   *grpc.Server
	light    *net.TCPListener
	producer *producer
	at       target
}

func (n *offeringNode) Produce(stream pb.Messaging_ProduceServer) error {
	caller, _ := peer.FromContext(stream.Context())
	port := func(address net.Addr) uint32 { return uint32(address.(*net.TCPAddr).Port) }
	offer := &pb.LightOffer{
		Host: "127.0.0.1", Port: port(n.light.Addr()), GrpcPort: port(caller.LocalAddr), ClientPort: port(caller.Addr),
		Ticket: "ticket",
	}
	for ; ; offer = nil {
		request, err := stream.Recv()
		if err != nil {
			return err
		}
		stream.Send(&pb.ProduceReply{Correlation: request.Correlation, Light: offer})
	}
}

// newOfferingNode returns the node once its client has sent a frame, and so has the offer.
func newOfferingNode(t *testing.T) *offeringNode {
	t.Parallel()
	listener := listen(t)
	n := &offeringNode{server: grpc.NewServer(), light: listen(t).(*net.TCPListener), at: target{address: listener.Addr().String()}}
	n.light.SetDeadline(time.Now().Add(time.Minute))
	pb.RegisterMessagingServer(n.server, n)
	go n.server.Serve(listener)
	t.Cleanup(n.server.Stop)
	client := &Client{alive: t.Context(), log: slog.New(slog.DiscardHandler), config: Config{
		Nodes: []string{n.at.address}, Cluster: "shop", Token: func(context.Context) (string, error) { return "key", nil },
	}}
	client.broker = newBroker(client)
	client.broker.view.Store(&view{leaders: map[uint32]target{0: n.at}})
	t.Cleanup(client.broker.close)
	n.producer = newProducer(client)
	equal(t, n.send(), nil)
	return n
}

func (n *offeringNode) send() *Error {
	ctx, cancel := context.WithTimeout(n.producer.client.alive, time.Minute)
	defer cancel()
	_, problem := n.producer.roundTrip(ctx, 0, &pb.ProduceRequest{})
	return problem
}

// accept returns the client's connection and its request for the Upgrade.
func (n *offeringNode) accept(t *testing.T) (net.Conn, *http.Request) {
	socket, err := n.light.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	socket.SetDeadline(time.Now().Add(time.Minute))
	request, err := http.ReadRequest(bufio.NewReader(socket))
	if err != nil {
		t.Fatal(err)
	}
	return socket, request
}

// admit accepts the Upgrade, and returns the connection and the gRPC stream once the client has moved.
func (n *offeringNode) admit(t *testing.T) (net.Conn, *produceStream) {
	old := n.stream()
	socket, _ := n.accept(t)
	io.WriteString(socket, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
	waitUntil(t, func() bool { return n.stream() != old })
	return socket, old
}

func (n *offeringNode) stream() *produceStream {
	n.producer.mu.Lock()
	defer n.producer.mu.Unlock()
	return n.producer.streams[n.at]
}

func (n *offeringNode) postponesMoves() bool {
	conn, _ := n.producer.broker.conn(n.at.address)
	return conn.socket.Load().untilLightRetry() > 0
}

func waitUntil(t *testing.T, isMet func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !isMet(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("gave up waiting")
		}
	}
}

func TestTheUpgradeHasTheTicketTheClusterAndTheToken(t *testing.T) {
	_, request := newOfferingNode(t).accept(t)
	equal(t, request.Header.Get("tallymq-ticket"), "ticket")
	equal(t, request.Header.Get("tallymq-cluster"), "shop")
	equal(t, request.Header.Get("authorization"), "Bearer key")
}

func TestNoFrameWaitsForAnUpgrade(t *testing.T) {
	n := newOfferingNode(t)
	n.accept(t)
	equal(t, n.send(), nil)
	equal(t, n.postponesMoves(), false) // The Upgrade has not timed out yet.
}

func TestARefusedUpgradeLeavesTheStreamOnGRPC(t *testing.T) {
	n := newOfferingNode(t)
	socket, _ := n.accept(t)
	io.WriteString(socket, "HTTP/1.1 429 Too Many Requests\r\n\r\n")
	waitUntil(t, n.postponesMoves)
	equal(t, n.send(), nil)
}

func TestAMoveEndsTheGRPCStreamOnlyAfterItsLastRoundTrip(t *testing.T) {
	n := newOfferingNode(t)
	n.producer.streamTo(n.at)
	_, old := n.admit(t)
	correlation, replied := old.expectReply()
	select {
	case old.requests <- &pb.ProduceRequest{Correlation: correlation}:
	case <-old.broken:
		t.Fatal(old.err)
	}
	waitUntil(t, func() bool { return len(replied) == 1 })
	n.producer.release(n.at, old)
	waitUntil(t, func() bool { return isClosed(old.broken) })
}

func TestAFrameOnABrokenLightStreamIsInDoubtAndTheNextUsesGRPC(t *testing.T) {
	n := newOfferingNode(t)
	socket, _ := n.admit(t)
	go func() {
		readLightMessage(bufio.NewReader(socket))
		socket.Close()
	}()
	problem := n.send()
	equal(t, problem.retryable, true)
	equal(t, problem.definite, false)
	equal(t, n.postponesMoves(), true)
	equal(t, n.send(), nil)
}

func TestTheLightConnectionEndsWithTheGRPCConnection(t *testing.T) {
	n := newOfferingNode(t)
	socket, _ := n.admit(t)
	n.server.Stop()
	_, err := socket.Read(make([]byte, 1))
	equal(t, err, io.EOF) // The guard would first send a heartbeat.
}

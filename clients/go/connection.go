package tallymq

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

const (
	replyBytesMax = 8 << 20
	// pingAfter is how long a connection is quiet before gRPC pings. It accepts no shorter time.
	pingAfter = 10 * time.Second
)

// connection is gRPC's channel to one address. gRPC connects on the first call, and reconnects by itself.
type connection struct {
	*grpc.ClientConn
	address string
	dialer  *dialer
	// open ends when the connection is closed.
	open     context.Context
	setEnded context.CancelFunc

	created time.Time
	// heard is when bytes last arrived, as the time since created.
	heard atomic.Int64
	// offer is how the latest TLS handshake got its certificate. It is nil once the server has sent any data.
	offer atomic.Pointer[certificateOffer]
	// socket is the latest socket. It is set before the first reply.
	socket atomic.Pointer[observedSocket]
	// doubted wakes the connection's guard.
	doubted chan struct{}
	// isSilent is set while the address answers neither on this connection nor on a new one.
	isSilent atomic.Bool
}

// conn returns the connection to an address.
func (b *broker) conn(address string) (*connection, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.client.alive.Err() != nil {
		return nil, ErrClosed
	}
	if conn := b.conns[address]; conn != nil {
		return conn, nil
	}
	conn, err := b.client.newConnection(address, &dialer{lookUp: net.DefaultResolver.LookupHost})
	if err == nil {
		b.adopt(conn)
	}
	return conn, err
}

// adopt sends the calls for an address through a connection from now on. The caller holds b.mu.
func (b *broker) adopt(conn *connection) {
	b.conns[conn.address] = conn
	b.client.background(func() { b.guard(conn) })
}

func (b *broker) close() {
	b.mu.Lock()
	conns := slices.Collect(maps.Values(b.conns))
	b.mu.Unlock()
	var closing sync.WaitGroup
	for _, conn := range conns {
		closing.Go(conn.close)
	}
	closing.Wait()
}

func (c *Client) newConnection(address string, dialer *dialer) (*connection, error) {
	conn := &connection{address: address, dialer: dialer, created: time.Now(), doubted: make(chan struct{}, 1)}
	security := insecure.NewCredentials()
	if c.config.TLS != nil {
		security = credentials.NewTLS(conn.recordOffers(c.config.TLS))
	} else if c.config.Token != nil && !isLoopback(address) {
		return nil, fmt.Errorf("a token is sent only over TLS or loopback, not to %s", address)
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(observedSecurity{security, conn}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: pingAfter, Timeout: 10 * time.Second, PermitWithoutStream: true,
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 10 * time.Second,
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(replyBytesMax)),
		// Fixed windows turn off gRPC's bandwidth probes, each of which costs the node a ping.
		grpc.WithStaticStreamWindowSize(replyBytesMax), grpc.WithStaticConnWindowSize(2 * replyBytesMax),
	}
	if !usesProxy(address) {
		options = append(options, grpc.WithContextDialer(dialer.dial))
	}
	// With passthrough, the dialer gets the name, and TLS verifies it.
	var err error
	if conn.ClientConn, err = grpc.NewClient("passthrough:///"+address, options...); err != nil {
		return nil, err
	}
	conn.open, conn.setEnded = context.WithCancel(c.alive)
	return conn, nil
}

// recordOffers returns a copy of a configuration that notes each request for the client's certificate.
func (c *connection) recordOffers(config *tls.Config) *tls.Config {
	recording := config.Clone()
	recording.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		offer := &certificateOffer{config, request}
		c.offer.Store(offer)
		return offer.certificate()
	}
	return recording
}

func (c *connection) close() {
	c.setEnded()
	_ = c.Close()
}

// quiet returns the time since bytes last arrived.
func (c *connection) quiet() time.Duration {
	return time.Since(c.created) - time.Duration(c.heard.Load())
}

// state is gRPC's state, except that gRPC calls a silent connection ready until a ping has timed out.
func (c *connection) state() connectivity.State {
	if c.isSilent.Load() {
		return connectivity.TransientFailure
	}
	return c.GetState()
}

// awaitReady connects if necessary, and reports whether the connection is ready before ctx ends.
func (c *connection) awaitReady(ctx context.Context) bool {
	// gRPC resets its subchannels without a lock, which is safe only once an attempt has created them.
	if c.GetState() == connectivity.TransientFailure {
		c.ResetConnectBackoff()
	}
	c.Connect()
	for state := c.GetState(); state != connectivity.Ready; state = c.GetState() {
		if !c.WaitForStateChange(ctx, state) {
			return false
		}
	}
	return !c.isSilent.Load()
}

// observedSecurity lets a connection see the reads of its sockets. A dialer could do that too, but gRPC sets
// TCP_USER_TIMEOUT only if the dialer returns a *net.TCPConn.
type observedSecurity struct {
	credentials.TransportCredentials
	owner *connection
}

func (s observedSecurity) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	socket, info, err := s.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	observed := &observedSocket{Conn: socket, owner: s.owner}
	observed.open, observed.setClosed = context.WithCancel(s.owner.open)
	s.owner.socket.Store(observed)
	return observed, info, nil
}

func (s observedSecurity) Clone() credentials.TransportCredentials {
	return observedSecurity{s.TransportCredentials.Clone(), s.owner}
}

type observedSocket struct {
	net.Conn
	owner *connection
	// open ends when gRPC closes the socket, which it also does once the socket has failed.
	open      context.Context
	setClosed context.CancelFunc
	// lightRetryAt is when a stream of this socket may try the light transport again. It is nil until that has failed.
	lightRetryAt atomic.Pointer[time.Time]
}

func (s *observedSocket) Close() error {
	s.setClosed()
	return s.Conn.Close()
}

func (s *observedSocket) Read(buffer []byte) (int, error) {
	count, err := s.Conn.Read(buffer)
	if count > 0 {
		s.owner.heard.Store(int64(time.Since(s.owner.created)))
		s.owner.offer.Store(nil)
	}
	return count, err
}

func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

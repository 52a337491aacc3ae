package tallymq

import (
	"context"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

// A Produce stream begins on gRPC, and moves to the light transport in the background, so that no frame waits for a
// connection. New frames need not wait for the replies on gRPC either: frames in flight have no order, because each
// caller waits for its message before it sends the next.

const (
	// moveAfter spares a program that sends once and exits the cost of a second connection.
	moveAfter = 100 * time.Millisecond
	// lightRetryPause follows a light connection that could not be made, or has failed.
	lightRetryPause = time.Minute
	// keepInUseInterval is well below the 30 minutes after which gRPC closes a connection that has had no call.
	keepInUseInterval = 10 * time.Minute
)

// move replaces a gRPC stream by the light stream that its node has offered. It gives up when ctx ends.
func (p *producer) move(ctx context.Context, at target, old *produceStream, conn *connection, offer *pb.LightOffer) {
	socket := conn.socket.Load()
	address, isDirect := lightAddress(offer, socket.LocalAddr(), socket.RemoteAddr())
	if !isDirect || at.forwards || usesProxy(at.address) {
		return
	}
	security := lightSecurity(p.client.config.TLS, at.address)
	// After a restart or an election, all clients get an offer at once.
	for sleep(ctx, max(moveAfter, socket.untilLightRetry())+rand.N(p.broker.spread()+1)) {
		callCtx, err := p.broker.withMetadata(p.client.alive, at)
		var light *lightStream
		if err == nil {
			// The light connection ends with the gRPC socket, so a node that is cut off there is cut off altogether.
			light, err = dialLight(socket.open, address, security, upgradeHeader(callCtx, offer.Ticket))
		}
		if err == nil {
			p.replaceStream(callCtx, at, old, light, socket)
			return
		}
		p.stayOnGRPC(socket, err)
	}
}

// lightAddress returns where an offer holds. It reports false unless the gRPC socket ends at the node itself: the port
// may otherwise belong to another program, or be one that the operator's proxy is meant to hide.
func lightAddress(offer *pb.LightOffer, local, remote net.Addr) (address string, isDirect bool) {
	near, nearErr := netip.ParseAddrPort(local.String())
	far, farErr := netip.ParseAddrPort(remote.String())
	host, hostErr := netip.ParseAddr(offer.Host)
	if nearErr != nil || farErr != nil || hostErr != nil || offer.Port > math.MaxUint16 {
		return "", false
	}
	hasSamePorts := uint32(near.Port()) == offer.ClientPort && uint32(far.Port()) == offer.GrpcPort
	listensThere := host == far.Addr().WithZone("") || host.IsUnspecified() && host.Is4() == far.Addr().Is4()
	return netip.AddrPortFrom(far.Addr(), uint16(offer.Port)).String(), hasSamePorts && listensThere
}

// replaceStream sends a target's next frames on a light stream, unless the old stream was retired meanwhile.
func (p *producer) replaceStream(callCtx context.Context, at target, old *produceStream, light *lightStream, socket *observedSocket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.streams[at] != old {
		light.close(nil)
		return
	}
	next := p.startStream(at, func(ctx context.Context, s *produceStream) error {
		s.callCtx = callCtx
		return p.serveLight(ctx, s, light, socket)
	})
	next.acceptsPiggyback.Store(old.acceptsPiggyback.Load())
	if old.users == 0 { // Otherwise its last round trip ends it.
		old.cancel()
	}
}

// serveLight serves a stream on the light transport, and returns why it has ended.
func (p *producer) serveLight(ctx context.Context, s *produceStream, light *lightStream, socket *observedSocket) error {
	context.AfterFunc(ctx, func() { light.close(nil) })
	go light.guard(s.isWaiting)
	go func() {
		for sleep(ctx, keepInUseInterval) {
			socket.owner.checkHealth(ctx)
		}
	}()
	err := p.client.renewToken(s.callCtx, s.carry(ctx, light, nil))
	// Neither a stream that the client has retired, nor a token that it has replaced, speaks against the transport.
	if ctx.Err() == nil && !statusError(err).hasNewToken {
		p.stayOnGRPC(socket, err)
	}
	return err
}

// stayOnGRPC postpones the next move. A new gRPC socket, as after the node's restart, does not inherit the pause.
func (p *producer) stayOnGRPC(socket *observedSocket, cause error) {
	socket.lightRetryAt.Store(new(time.Now().Add(lightRetryPause)))
	address := socket.owner.address
	p.client.logRarely(slog.LevelDebug, address, "tallymq: a stream uses gRPC", "address", address, "error", cause)
}

// untilLightRetry returns what is left of the pause after a failed light connection.
func (s *observedSocket) untilLightRetry() time.Duration {
	if retryAt := s.lightRetryAt.Load(); retryAt != nil {
		return time.Until(*retryAt)
	}
	return 0
}

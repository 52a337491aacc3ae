package tallymq

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "tallymq.example/tallymq/tallymqv1"
)

// The light transport carries one Produce stream on a connection of its own. clients/native-protocol.md describes it.

const (
	lightProtocol        = "tallymq-light/1"
	upgradeTimeout       = 5 * time.Second
	upgradeReplyBytesMax = 16 << 10

	// A message begins with a head: one byte for its kind, and three for the length of its payload.
	lightHeadBytes  = 4
	lightLengthBits = 24

	// While replies are due, a heartbeat asks for a sign of life after heartbeatAfter, and otherwise after pingAfter.
	heartbeatAfter = time.Second
	// The wait for that sign is counted in steps, so that a pause of this process costs only one.
	silenceStep     = 250 * time.Millisecond
	silentSteps     = 6
	idleSilentSteps = 8
)

// The kinds of messages.
const (
	lightData = iota
	lightEnd
	lightHeartbeat
)

// lightBytesMax has the largest payload of each kind.
var lightBytesMax = [...]int{lightData: 8 << 20, lightEnd: 4 << 10, lightHeartbeat: 0}

var errLightSilent = errors.New("no answer on the light transport")

// sendBuffers are shared, so that an idle stream does not keep the memory of its largest frame.
var sendBuffers = sync.Pool{New: func() any { return new([]byte) }}

// lightStream is the client's side of a light connection. One goroutine may call Send, and another Recv.
type lightStream struct {
	socket net.Conn
	reader *bufio.Reader
	// open ends when the connection is closed. Its cause says why.
	open  context.Context
	close context.CancelCauseFunc

	created time.Time
	// heard is when bytes last arrived, as the time since created.
	heard atomic.Int64
	// sent wakes the guard of an idle stream.
	sent chan struct{}
}

// dialLight connects to a node's HTTP listener. The connection lasts until ctx ends. security is nil without TLS.
func dialLight(ctx context.Context, address string, security *tls.Config, header http.Header) (*lightStream, error) {
	l := &lightStream{created: time.Now(), sent: make(chan struct{}, 1)}
	l.open, l.close = context.WithCancelCause(ctx)
	defer time.AfterFunc(upgradeTimeout, func() { l.close(errLightSilent) }).Stop()
	raw, err := new(net.Dialer).DialContext(l.open, "tcp", address)
	if err != nil {
		return nil, l.fail(err)
	}
	// This closes the socket below TLS, whose close_notify would wait for a node that does not read.
	context.AfterFunc(l.open, func() { _ = raw.Close() })
	l.socket = raw
	if security != nil {
		l.socket = tls.Client(raw, security)
	}
	if err := l.upgrade(address, header); err != nil {
		return nil, l.fail(err)
	}
	return l, nil
}

// lightSecurity returns the configuration that verifies a node as gRPC does at an address, or nil without TLS.
func lightSecurity(config *tls.Config, address string) *tls.Config {
	if config == nil {
		return nil
	}
	host, _, _ := net.SplitHostPort(address)
	security := config.Clone()
	security.ServerName = cmp.Or(config.ServerName, host)
	security.NextProtos = nil
	return security
}

// upgradeHeader returns the header that asks for a stream with the metadata of a gRPC call.
func upgradeHeader(callCtx context.Context, ticket string) http.Header {
	header := http.Header{"Connection": {"Upgrade"}, "Upgrade": {lightProtocol}, "Tallymq-Ticket": {ticket}}
	pairs, _ := metadata.FromOutgoingContext(callCtx)
	for name, values := range pairs {
		header[http.CanonicalHeaderKey(name)] = values
	}
	return header
}

// upgrade returns nil once the node has admitted the stream.
func (l *lightStream) upgrade(address string, header http.Header) error {
	path := &url.URL{Path: pb.Messaging_Produce_FullMethodName}
	request := &http.Request{Method: http.MethodGet, URL: path, Host: address, Header: header}
	if err := request.Write(l.socket); err != nil {
		return err
	}
	limited := &io.LimitedReader{R: l, N: upgradeReplyBytesMax}
	l.reader = bufio.NewReader(limited)
	response, err := http.ReadResponse(l.reader, request)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusSwitchingProtocols {
		return fmt.Errorf("the answer was %q", response.Status)
	}
	limited.N = math.MaxInt64
	return nil
}

// Read reads from the socket, and notes the sign of life.
func (l *lightStream) Read(buffer []byte) (int, error) {
	count, err := l.socket.Read(buffer)
	if count > 0 {
		l.heard.Store(int64(time.Since(l.created)))
	}
	return count, err
}

// fail closes the connection, and returns the first reason for that.
func (l *lightStream) fail(err error) error {
	l.close(err)
	return context.Cause(l.open)
}

// Send writes a request, and blocks while the node does not read. After an error, Recv reports the cause.
func (l *lightStream) Send(request *pb.ProduceRequest) error {
	buffer := sendBuffers.Get().(*[]byte)
	defer sendBuffers.Put(buffer)
	message, err := proto.MarshalOptions{}.MarshalAppend(append((*buffer)[:0], make([]byte, lightHeadBytes)...), request)
	if err != nil {
		return l.fail(err)
	}
	*buffer = message
	length := len(message) - lightHeadBytes
	if length > lightBytesMax[lightData] {
		return l.fail(fmt.Errorf("a request of %d bytes is too large", length))
	}
	binary.BigEndian.PutUint32(message, lightData<<lightLengthBits|uint32(length))
	signal(l.sent)
	// A failed write closes nothing, because replies and the node's refusal may still wait in the socket.
	_, err = l.socket.Write(message)
	return err
}

// Recv returns the next reply. At the end of the stream it returns the node's refusal, or else io.EOF.
func (l *lightStream) Recv() (*pb.ProduceReply, error) {
	for {
		kind, payload, err := readLightMessage(l.reader)
		if err != nil {
			return nil, l.fail(err)
		}
		switch kind {
		case lightData:
			reply := &pb.ProduceReply{}
			return reply, proto.Unmarshal(payload, reply)
		case lightEnd:
			return nil, endOfStream(payload)
		}
	}
}

// readLightMessage returns the next message. It refuses a wrong head before it allocates the payload.
func readLightMessage(reader *bufio.Reader) (kind int, payload []byte, err error) {
	head, err := reader.Peek(lightHeadBytes)
	if err != nil {
		return 0, nil, err
	}
	kind = int(head[0])
	length := int(binary.BigEndian.Uint32(head) & (1<<lightLengthBits - 1))
	if kind >= len(lightBytesMax) || length > lightBytesMax[kind] {
		return 0, nil, fmt.Errorf("the node has sent a message of the kind %d with %d bytes, which is not allowed", kind, length)
	}
	_, _ = reader.Discard(lightHeadBytes) // Peek has buffered them.
	payload = make([]byte, length)
	_, err = io.ReadFull(reader, payload)
	return kind, payload, err
}

func endOfStream(payload []byte) error {
	if len(payload) == 0 {
		return io.EOF
	}
	refusal := &pb.Refusal{}
	if err := proto.Unmarshal(payload, refusal); err != nil {
		return err
	}
	return refusalError(refusal)
}

// guard closes the connection if the node stays silent. isWaiting reports whether replies are due.
//
// That may come too early for a busy node, but the client loses little by returning to gRPC.
func (l *lightStream) guard(isWaiting func() bool) {
	heartbeats := make(chan struct{}, 1)
	defer close(heartbeats)
	go func() { // A heartbeat waits behind a blocked request, but the count of the steps must go on.
		for range heartbeats {
			_, _ = l.socket.Write([]byte{lightHeartbeat, 0, 0, 0})
		}
	}()
	for l.awaitQuiet(isWaiting) {
		heard := l.heard.Load()
		signal(heartbeats)
		for steps := 0; l.heard.Load() == heard; steps++ {
			if steps >= idleSilentSteps || steps >= silentSteps && isWaiting() {
				l.close(errLightSilent)
			}
			if !sleep(l.open, silenceStep) {
				return
			}
		}
	}
}

// awaitQuiet returns true once a heartbeat is due, and false if the connection is closed first.
func (l *lightStream) awaitQuiet(isWaiting func() bool) bool {
	for {
		if !isWaiting() {
			select {
			case <-l.sent:
			case <-time.After(pingAfter - silenceStep - l.quiet()):
			case <-l.open.Done():
			}
		}
		if !sleep(l.open, silenceStep) {
			return false
		}
		if quiet := l.quiet(); quiet >= pingAfter || quiet >= heartbeatAfter && isWaiting() {
			return true
		}
	}
}

// quiet returns the time since bytes last arrived.
func (l *lightStream) quiet() time.Duration {
	return time.Since(l.created) - time.Duration(l.heard.Load())
}

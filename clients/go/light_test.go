package tallymq

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	pb "tallymq.example/tallymq/tallymqv1"
)

func lightHead(kind, length int) []byte {
	return binary.BigEndian.AppendUint32(nil, uint32(kind<<lightLengthBits|length))
}

func lightMessage(kind int, payload proto.Message) []byte {
	data, _ := proto.Marshal(payload)
	return append(lightHead(kind, len(data)), data...)
}

// pipedLight returns a stream that is past its Upgrade, and the node's end. The pipe has no buffer.
func pipedLight(t *testing.T) (*lightStream, net.Conn) {
	near, far := net.Pipe()
	l := &lightStream{socket: near, created: time.Now(), sent: make(chan struct{}, 1)}
	l.reader = bufio.NewReader(l)
	l.open, l.close = context.WithCancelCause(t.Context())
	context.AfterFunc(l.open, func() { near.Close() })
	return l, far
}

func TestLightMessagesSurviveAnySplitOfTheirBytes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var wire []byte
	var sent [][]byte
	for range 200 {
		kind := random.IntN(len(lightBytesMax))
		payload := bytes.Repeat([]byte{byte(random.Uint32())}, random.IntN(min(lightBytesMax[kind], 9000)+1))
		sent = append(sent, append(lightHead(kind, len(payload)), payload...))
		wire = append(wire, sent[len(sent)-1]...)
	}
	var pieces []io.Reader
	for len(wire) > 0 {
		size := min(1+random.IntN(1<<random.IntN(14)), len(wire))
		pieces = append(pieces, bytes.NewReader(wire[:size]))
		wire = wire[size:]
	}
	reader := bufio.NewReader(io.MultiReader(pieces...))
	for number, want := range sent {
		kind, payload, err := readLightMessage(reader)
		if err != nil || !bytes.Equal(append(lightHead(kind, len(payload)), payload...), want) {
			t.Fatalf("the message %d differs: %v", number, err)
		}
	}
}

func TestAWrongHeadIsRefusedWithoutItsPayload(t *testing.T) {
	for _, head := range [][]byte{
		lightHead(lightData, 8<<20+1), lightHead(lightEnd, 4<<10+1), lightHead(lightHeartbeat, 1), lightHead(3, 0),
	} {
		rest := iotest.ErrReader(errors.New("the payload was read"))
		_, payload, err := readLightMessage(bufio.NewReader(io.MultiReader(bytes.NewReader(head), rest)))
		if payload != nil || err == nil || !strings.Contains(err.Error(), "not allowed") {
			t.Errorf("the head %x gave %d bytes and the error %v", head, len(payload), err)
		}
	}
}

func TestARequestThatIsTooLargeIsNotWritten(t *testing.T) {
	l, node := pipedLight(t)
	request := &pb.ProduceRequest{}
	request.ProtoReflect().SetUnknown(make([]byte, lightBytesMax[lightData]+1))
	equal(t, l.Send(request) != nil, true)
	written, _ := io.ReadAll(node)
	equal(t, len(written), 0)
}

func TestTheEndOfALightStreamGivesTheRefusalAfterTheReplies(t *testing.T) {
	l, node := pipedLight(t)
	go node.Write(bytes.Join([][]byte{
		lightHead(lightHeartbeat, 0), lightMessage(lightData, &pb.ProduceReply{Correlation: 7}),
		lightMessage(lightEnd, &pb.Refusal{Name: "PERMISSION_DENIED", Definite: true}),
	}, nil))
	reply, _ := l.Recv()
	_, err := l.Recv()
	equal(t, reply.GetCorrelation(), 7)
	equal(t, *statusError(err), Error{Name: "PERMISSION_DENIED", definite: true})
}

func TestAnUpgradeFailsUnlessItsAnswerIsAShort101(t *testing.T) {
	for _, answer := range []string{
		"HTTP/1.1 200 OK\r\n\r\n", "SSH-2.0\r\n", "HTTP/1.1 101 Switching\r\nA: " + strings.Repeat("a", upgradeReplyBytesMax),
	} {
		l, node := pipedLight(t)
		go io.Copy(io.Discard, node)
		go io.WriteString(node, answer)
		if l.upgrade("127.0.0.1:1", http.Header{}) == nil {
			t.Errorf("the answer %.30q was accepted", answer)
		}
	}
}

func TestASilentNodeIsGivenUp(t *testing.T) {
	for isWaiting, want := range map[bool]time.Duration{true: 2500 * time.Millisecond, false: 12 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l, _ := pipedLight(t) // Nobody reads, so the heartbeat's write blocks.
			go l.guard(func() bool { return isWaiting })
			_, err := l.Recv()
			equal(t, err, errLightSilent)
			equal(t, time.Since(l.created), want)
		})
	}
}

func TestANodeThatAnswersHeartbeatsIsKept(t *testing.T) {
	for _, isWaiting := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			l, node := pipedLight(t)
			go io.Copy(node, node)
			go l.Recv()
			go l.guard(func() bool { return isWaiting })
			time.Sleep(time.Minute)
			equal(t, l.open.Err(), nil)
		})
	}
}

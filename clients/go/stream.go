package tallymq

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "tallymq.example/tallymq/tallymqv1"
)

// stuckAfter is how long a frame waits for its reply before the client asks whether the leader has changed.
const stuckAfter = 500 * time.Millisecond

// produceStream is one Produce stream, which all lanes share. Replies may arrive in any order.
type produceStream struct {
	requests chan *pb.ProduceRequest
	// broken is closed when the stream has ended, for the reason in err.
	broken chan struct{}
	err    *Error
	cancel context.CancelFunc
	// callCtx has the stream's token. It is set before the first reply.
	callCtx context.Context
	// users counts the round trips on the stream. producer.mu guards it.
	users int
	// acceptsPiggyback is set by the stream's first reply.
	acceptsPiggyback atomic.Bool

	mu          sync.Mutex
	correlation uint64
	waiting     map[uint64]chan *pb.ProduceReply
}

// produceTransport carries a stream: it is a gRPC call, or a light connection.
type produceTransport interface {
	Send(*pb.ProduceRequest) error
	Recv() (*pb.ProduceReply, error)
}

// streamTo returns the stream to a target, and opens one if necessary. The caller must release it.
func (p *producer) streamTo(at target) *produceStream {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.streams[at]
	if s == nil {
		s = p.startStream(at, func(ctx context.Context, s *produceStream) error { return p.serveGRPC(ctx, at, s) })
	}
	s.users++
	return s
}

// startStream makes a new stream that of a target, and serves it in the background. The caller holds p.mu.
func (p *producer) startStream(at target, serve func(context.Context, *produceStream) error) *produceStream {
	ctx, cancel := context.WithCancel(p.client.alive)
	s := &produceStream{
		requests: make(chan *pb.ProduceRequest), broken: make(chan struct{}),
		waiting: map[uint64]chan *pb.ProduceReply{}, cancel: cancel,
	}
	p.streams[at] = s
	go func() {
		s.err = statusError(serve(ctx, s))
		cancel()
		p.retire(at, s)
		close(s.broken)
	}()
	return s
}

// retire makes the next frame for a target open a new stream.
func (p *producer) retire(at target, s *produceStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.streams[at] == s {
		delete(p.streams, at)
	}
}

// release ends a round trip. A retired stream stays open until its last one, so that no reply is lost.
func (p *producer) release(at target, s *produceStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.users--
	if s.users == 0 && p.streams[at] != s {
		s.cancel()
	}
}

// serveGRPC serves a stream on gRPC, and returns why it has ended.
func (p *producer) serveGRPC(ctx context.Context, at target, s *produceStream) error {
	callCtx, conn, err := p.broker.dial(ctx, at)
	if err != nil {
		return err
	}
	s.callCtx = callCtx
	stream, err := pb.NewMessagingClient(conn).Produce(callCtx)
	if err != nil {
		return conn.explain(err)
	}
	offered := func(offer *pb.LightOffer) { go p.move(ctx, at, s, conn, offer) }
	return p.client.renewToken(callCtx, s.carry(ctx, stream, offered))
}

// carry sends the requests and delivers the replies until the transport fails. If the first reply offers the light
// transport, it calls offered, unless that is nil.
func (s *produceStream) carry(ctx context.Context, stream produceTransport, offered func(*pb.LightOffer)) error {
	go func() {
		for {
			select {
			case request := <-s.requests:
				if stream.Send(request) != nil {
					return // Recv reports the cause.
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	for {
		reply, err := stream.Recv()
		if err != nil {
			return err
		}
		if reply.AcceptsPiggyback {
			s.acceptsPiggyback.Store(true)
		}
		if reply.Light != nil && offered != nil {
			offered(reply.Light)
			offered = nil
		}
		// The piggyback's reply goes first, because its wait ends with the reply to the frame that carried it.
		if reply.Piggyback != nil {
			s.deliver(reply.PiggybackCorrelation, &pb.ProduceReply{Reply: &pb.ProduceReply_Decide{Decide: reply.Piggyback}})
		}
		s.deliver(reply.Correlation, reply)
	}
}

// expectReply returns a new correlation, which is never 0, and the channel that gets its reply.
func (s *produceStream) expectReply() (uint64, chan *pb.ProduceReply) {
	replied := make(chan *pb.ProduceReply, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.correlation++
	s.waiting[s.correlation] = replied
	return s.correlation, replied
}

func (s *produceStream) deliver(correlation uint64, reply *pb.ProduceReply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if waiter := s.waiting[correlation]; waiter != nil {
		waiter <- reply
		delete(s.waiting, correlation)
	}
}

// isWaiting reports whether any reply is due.
func (s *produceStream) isWaiting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) > 0
}

// forget ends the wait for the replies to a request.
func (s *produceStream) forget(request *pb.ProduceRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, request.Correlation)
	delete(s.waiting, request.PiggybackCorrelation)
}

// roundTrip sends a request to a shard's leader once, and waits for the reply until the leader changes or ctx ends.
func (p *producer) roundTrip(ctx context.Context, shard uint32, frame *pb.ProduceRequest) (*pb.ProduceReply, *Error) {
	current := p.broker.view.Load()
	at, problem := p.broker.leader(ctx, shard)
	if problem != nil {
		return nil, problem
	}
	if ctx.Err() != nil {
		return nil, notSent("The frame waited behind others until its time was up.")
	}
	s := p.streamTo(at)
	defer p.release(at, s)
	correlation, replied := s.expectReply()
	request := &pb.ProduceRequest{Correlation: correlation, Request: frame.Request}
	defer s.forget(request)
	size := int64(proto.Size(request))
	carried := p.addPiggyback(s, shard, request, size)
	defer p.endPiggyback(&carried)

	p.broker.unansweredBytes.Add(size)
	defer p.broker.unansweredBytes.Add(-size)
	stuck := time.NewTicker(stuckAfter)
	defer stuck.Stop()
	unsent := s.requests // nil once the request is sent
	giveUp := func(why string) *Error {
		return &Error{Name: "UNREACHABLE", Message: at.address + why, definite: unsent != nil, retryable: true}
	}
	for {
		select {
		case unsent <- request:
			unsent = nil
		case reply := <-carried.replied:
			p.finishPiggyback(&carried, reply)
		case reply := <-replied:
			return p.screen(at, s, reply)
		case <-s.broken:
			if len(replied) > 0 {
				return p.screen(at, s, <-replied)
			}
			// A node that ends a stream for one of these reasons has first answered every frame that it has read.
			failure := *s.err
			isDenied := failure.Name == "UNAUTHENTICATED" || failure.Name == "PERMISSION_DENIED"
			failure.definite = unsent != nil || failure.definite && (isDenied || failure.Name == "OTHER_CLUSTER")
			return nil, &failure
		case <-stuck.C:
			p.broker.requestFailed(at)
		case <-current.changed:
			current = p.broker.view.Load()
			if current.hasMoved(shard, at) {
				return nil, giveUp(" no longer leads the shard.")
			}
		case <-ctx.Done():
			return nil, giveUp(" did not answer in time.")
		}
	}
}

// screen returns a reply, unless that rejects the token. A stream keeps its first token, so it is then retired.
func (p *producer) screen(at target, s *produceStream, reply *pb.ProduceReply) (*pb.ProduceReply, *Error) {
	refusal := reply.GetRefusal()
	if refusal == nil || !refusalError(refusal).rejectsCredentials() {
		return reply, nil
	}
	rejection := p.client.renewToken(s.callCtx, refusalError(refusal))
	p.retire(at, s)
	return nil, statusError(rejection)
}

// exchange sends a frame until the leader takes it or refuses it for good, or until ctx ends. Every attempt has the
// same identity and the same bytes, so the broker stores the frame once. The error is ErrOutcomeUnknown unless every
// attempt certainly had no effect.
func (p *producer) exchange(ctx context.Context, shard uint32, frame *pb.ProduceRequest) (*pb.ProduceReply, error) {
	mayBeStored := false
	rejections := 0
	for retries := 0; ; retries++ {
		current := p.broker.view.Load()
		reply, problem := p.roundTrip(ctx, shard, frame)
		if refusal := reply.GetRefusal(); refusal != nil {
			problem = refusalError(refusal)
			p.broker.setClock(refusal.TimeMs, true)
			p.client.breaker.noteRefusal(problem)
		}
		if problem == nil {
			return reply, nil
		}
		mayBeStored = mayBeStored || !problem.definite
		isStale := p.dropStaleRoutes(frame, problem, retries)
		if problem.retryable && problem.retryAfter == 0 {
			p.broker.requestFailed(current.leaders[shard])
		}
		mayRetry := problem.retryable
		if problem.rejectsCredentials() {
			// The next stream fetches the token again. After a change of leader, the frame may meet another old stream.
			rejections++
			mayRetry = rejections <= renewalsMax && (rejections == 1 || problem.hasNewToken)
		}
		pause := max(problem.retryAfter, p.broker.retryPause(retries))
		deadline, _ := ctx.Deadline()
		switch {
		case isStale && !mayBeStored:
			return nil, &staleError{problem}
		// A retry in the last moment could turn a definite error into an unknown outcome.
		case mayRetry && time.Until(deadline) > pause+pollPause && current.pause(ctx, problem, pause):
		case mayBeStored:
			return nil, unknownOutcome(problem)
		case p.client.alive.Err() != nil:
			return nil, ErrClosed
		case problem.retryable:
			return nil, unavailable(problem)
		default:
			return nil, problem
		}
	}
}

// staleError means that a frame was not stored, and that its messages need a new frame with fresh routes.
type staleError struct {
	cause *Error
}

func (e *staleError) Error() string { return e.cause.Error() }
func (e *staleError) Unwrap() error { return e.cause }

// dropStaleRoutes forgets the routes of a frame's topics if a refusal casts doubt on them, and reports whether
// sending the same frame again is futile.
func (p *producer) dropStaleRoutes(frame *pb.ProduceRequest, problem *Error, retries int) (isStale bool) {
	batches := frame.GetPublish().GetBatches()
	if once := frame.GetPublish().GetIdempotent(); once != nil {
		batches = []*pb.Batch{once.Batch}
	} else if batches == nil {
		batches = frame.GetPrepare().GetBatches()
	}
	switch problem.Name {
	case "QUEUE_COUNT_CHANGED", "UNKNOWN_QUEUE", "SEVERAL_SHARDS", "KEY_MISSING", "TOPIC_DELETING",
		"DEADLINE_PASSED", "DEADLINE_TOO_FAR", "FENCED":
		isStale = true
	case "NOT_LEADER":
		// A topic that was recreated on another shard would be redirected for ever.
		if isStale = retries >= 6; !isStale {
			return false
		}
	case "QUEUES_ADDED", "UNKNOWN_TOPIC":
	default:
		return false
	}
	for _, batch := range batches {
		p.broker.topics.Delete(batch.Header.Topic)
	}
	return isStale && batches != nil
}

package tallymq

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "tallymq.example/tallymq/tallymqv1"
)

// lingerRig is a producer whose frames the test receives and answers one by one, so that their order is certain.
type lingerRig struct {
	pb.UnimplementedMessagingServer
	*producer
	t         *testing.T
	ctx       context.Context
	requests  chan *pb.ProduceRequest
	replies   chan *pb.ProduceReply
	confirmed chan ID
}

func newLingerRig(t *testing.T) *lingerRig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	r := &lingerRig{
		t: t, ctx: ctx, requests: make(chan *pb.ProduceRequest), replies: make(chan *pb.ProduceReply),
		confirmed: make(chan ID, 2*fullFrame),
	}
	listener := listen(t)
	server := grpc.NewServer()
	pb.RegisterMessagingServer(server, r)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	address := listener.Addr().String()
	config := Config{Nodes: []string{address}, Timeout: time.Minute, BufferBytes: 1 << 20}
	client := &Client{alive: ctx, log: slog.New(slog.DiscardHandler), config: config}
	client.broker = newBroker(client)
	t.Cleanup(client.broker.close)
	client.broker.view.Store(&view{leaders: map[uint32]target{0: {address: address}}})
	client.producer = newProducer(client)
	r.producer = client.producer
	r.lingerTime = time.Hour
	r.answer(r.sendMessages())
	return r
}

func (r *lingerRig) Produce(stream pb.Messaging_ProduceServer) error {
	go func() {
		for request, err := stream.Recv(); err == nil; request, err = stream.Recv() {
			r.requests <- request
		}
	}()
	for isFirst := true; ; isFirst = false {
		select {
		case reply := <-r.replies:
			reply.AcceptsPiggyback = isFirst
			_ = stream.Send(reply)
		case <-stream.Context().Done():
			return nil
		}
	}
}

func next[T any](r *lingerRig, from chan T) (value T) {
	r.t.Helper()
	select {
	case value = <-from:
	case <-r.ctx.Done():
		r.t.Fatalf("no %T has arrived", value)
	}
	return value
}

// sendMessages starts a frame of messages, and returns the next request that arrives.
func (r *lingerRig) sendMessages() *pb.ProduceRequest {
	r.addMessage()
	return next(r, r.requests)
}

func (r *lingerRig) addMessage() {
	it := &item{deadline: time.Now().Add(time.Minute), done: make(chan struct{})}
	equal(r.t, r.reserve(r.ctx, it.cost(), it.deadline), nil)
	r.add(r.lane(laneKey{kind: publishing}), it)
}

// half returns a half message that needs an element of its own in a request.
func (r *lingerRig) half(index uint64) *Half {
	return &Half{r.producer, newID(index, 0, 0), handle{index: index}}
}

func (r *lingerRig) commitSoon(index uint64) {
	r.decideSoon(r.half(index), true, func(id ID) { r.confirmed <- id })
}

func stored(request *pb.DecideRequest) *pb.DecideReply {
	if request == nil {
		return nil
	}
	reply := &pb.DecideReply{}
	for range request.Decisions {
		reply.Results = append(reply.Results, &pb.DecisionResult{})
	}
	return reply
}

// answer stores the last requests in flight, and waits until the producer has taken the replies.
func (r *lingerRig) answer(requests ...*pb.ProduceRequest) {
	for _, request := range requests {
		reply := &pb.ProduceReply{
			Correlation: request.Correlation, Reply: &pb.ProduceReply_Decide{Decide: stored(request.GetDecide())},
			PiggybackCorrelation: request.PiggybackCorrelation, Piggyback: stored(request.Piggyback),
		}
		if request.GetPublish() != nil {
			reply.Reply = &pb.ProduceReply_Publish{Publish: &pb.PublishReply{}}
		}
		r.replies <- reply
	}
	equal(r.t, r.awaitIdle(r.ctx), nil)
}

// becomeBusy lets a frame of messages follow an unanswered decision.
func (r *lingerRig) becomeBusy() {
	r.commitSoon(1)
	r.answer(next(r, r.requests), r.sendMessages())
	next(r, r.confirmed)
}

// expectDecisions answers the next request, which must have only this many decisions.
func (r *lingerRig) expectDecisions(count int) {
	r.t.Helper()
	request := next(r, r.requests)
	equal(r.t, len(request.GetDecide().GetDecisions()), count)
	r.answer(request)
}

func TestABusyCallerNeedsOneFrameForEachTransaction(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	for index := range uint64(3) {
		r.commitSoon(index)
		request := r.sendMessages()
		equal(t, len(request.Piggyback.GetDecisions()), 1)
		r.answer(request)
		equal(t, next(r, r.confirmed), r.half(index).id)
	}
}

func TestALoneDecisionLeavesAtOnce(t *testing.T) {
	r := newLingerRig(t)
	for index := range uint64(3) {
		r.answer(r.sendMessages())
		r.commitSoon(index)
		r.expectDecisions(1)
	}
}

func TestAfterALingerInVainDecisionsLeaveAtOnce(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	r.lingerTime = time.Millisecond
	r.commitSoon(2)
	r.expectDecisions(1)
	r.lingerTime = time.Hour
	r.commitSoon(3)
	r.expectDecisions(1)
}

func TestADecisionLingersLongerOnlyWhileMessagesAreQueued(t *testing.T) {
	for _, c := range []struct {
		isQueued bool
		expiries int
	}{{false, 1}, {true, lingersMax}} {
		t.Run("", func(t *testing.T) {
			r := newLingerRig(t)
			r.becomeBusy()
			r.sendMessages()
			r.commitSoon(2)
			if c.isQueued {
				r.addMessage()
			}
			l := r.decisionLane(0)
			for range c.expiries {
				equal(t, len(l.linger.decisions), 1)
				r.expireLinger(l)
			}
			equal(t, len(next(r, r.requests).GetDecide().GetDecisions()), 1)
		})
	}
}

func TestAnExplicitDecisionEndsTheLinger(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	r.commitSoon(2)
	go r.decide(r.ctx, r.half(3), true)
	r.expectDecisions(2)
}

func TestFlushEndsTheLinger(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	r.commitSoon(2)
	flushed := make(chan bool)
	go func() { flushed <- r.client.Flush(r.ctx) }()
	r.expectDecisions(1)
	equal(t, next(r, flushed), true)
}

func TestAFullFrameOfDecisionsEndsTheLinger(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	for index := range uint64(fullFrame + 1) {
		r.commitSoon(index)
	}
	r.expectDecisions(fullFrame + 1)
}

func TestAPiggybackIsConfirmedBeforeItsCarrier(t *testing.T) {
	r := newLingerRig(t)
	r.becomeBusy()
	r.commitSoon(2)
	request := r.sendMessages()
	r.replies <- &pb.ProduceReply{PiggybackCorrelation: request.PiggybackCorrelation, Piggyback: stored(request.Piggyback)}
	equal(t, next(r, r.confirmed), r.half(2).id)
}

func TestARefusedOrUnansweredPiggybackIsSentAgain(t *testing.T) {
	for _, isRefused := range []bool{true, false} {
		t.Run("", func(t *testing.T) {
			r := newLingerRig(t)
			r.becomeBusy()
			r.commitSoon(2)
			request := r.sendMessages()
			if isRefused {
				refusal := &pb.ProduceReply_Refusal{Refusal: &pb.Refusal{Name: "OVERLOADED"}}
				r.replies <- &pb.ProduceReply{Correlation: request.PiggybackCorrelation, Reply: refusal}
			}
			r.replies <- &pb.ProduceReply{Correlation: request.Correlation}
			again := next(r, r.requests)
			equal(t, len(r.confirmed), 0)
			r.answer(again)
			equal(t, next(r, r.confirmed), r.half(2).id)
		})
	}
}

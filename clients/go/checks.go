package tallymq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
	"tallymq.example/tallymq/internal/tracing"
	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// checksMax is the most unanswered checks that a node may send, and checksAtOnce how many of them run.
	checksMax    = 32
	checksAtOnce = 4
	// sessionsMax is how many nodes get a session. The nodes pass checks on to each other, so any one would do, and
	// three outlast the loss of two.
	sessionsMax = 3
	// checkTimeout is shorter than the 30 s after which the broker repeats a check.
	checkTimeout = 20 * time.Second
	// confirmAfter delays the explicit commit after an answer, so that the broker records the check as the decider.
	confirmAfter = 2 * time.Second
	// startTime is how long a program with Config.Check gets to call AnswerChecks without a warning.
	startTime = 10 * time.Second
)

// Decision is the answer to a check.
type Decision int

const (
	// Undecided leaves the half message in doubt. The broker asks again later.
	Undecided Decision = iota
	// Commit makes the half message visible.
	Commit
	// Rollback discards the half message. Answer it only if the work can no longer succeed.
	Rollback
)

// HalfMessage is a message in doubt, which any process with this Config.Service may have prepared.
type HalfMessage struct {
	Message
	// ID is the id that Half.ID returned.
	ID ID
	// PreparedAt is when the broker stored it.
	PreparedAt time.Time
	// Checks counts the checks of the message, including this one.
	Checks int
}

// AnswerChecks lets Config.Check decide the service's half messages, from now until the client is closed. Call it as
// soon as that function can run. Otherwise the half messages of a process that has died stay in doubt until the first
// Prepare. It returns at once, and further calls change nothing.
func (c *Client) AnswerChecks() error {
	if c.config.Service == "" || c.config.Check == nil {
		return errors.New("tallymq: AnswerChecks needs Config.Service and Config.Check")
	}
	if c.accepting.Err() != nil {
		return ErrClosed
	}
	c.answerChecks()
	return nil
}

// warnUnlessAnswering warns once if Config.Check is not being asked. A store begins the checks by itself.
func (c *Client) warnUnlessAnswering() {
	if !c.answersChecks.Load() && c.database.Load() == nil {
		c.checksWarning.Do(func() {
			c.log.Warn("tallymq: Config.Check is not asked before the first Prepare, so the half messages of an earlier " +
				"process stay in doubt until then; call Client.AnswerChecks at the start")
		})
	}
}

// answerChecks keeps sessions open from now until the client is closed.
func (c *Client) answerChecks() {
	if !c.answersChecks.Swap(true) {
		slots := make(chan struct{}, checksAtOnce)
		serve := func(ctx context.Context, at target) error { return c.serveSession(ctx, at, slots) }
		c.background(func() { c.broker.onEachNode(c.alive, c.broker.limitTo(sessionsMax, serve), c.noteSessionError) })
	}
}

func (c *Client) noteSessionError(err *Error) {
	needsSession := c.config.Check != nil || c.producer.frames.Load() > 0
	switch {
	case err.retryable:
	case err.Name == "PERMISSION_DENIED" && !needsSession: // A service that only consumes may lack the grant.
		c.sessionRefusal.Store(nil)
	default:
		c.sessionRefusal.Store(err)
		c.logRarely(slog.LevelError, "", "tallymq: checks cannot be received", "error", err)
	}
}

func (c *Client) serveSession(ctx context.Context, at target, slots chan struct{}) error {
	var answering sync.WaitGroup
	defer answering.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	callCtx, conn, err := c.broker.dial(ctx, at)
	if err != nil {
		return err
	}
	stream, err := pb.NewMessagingClient(conn).Session(callCtx)
	if err != nil {
		return conn.explain(err)
	}
	// Recv reports why a Send has failed, and the broker repeats a check whose answer is lost.
	_ = stream.Send(&pb.SessionRequest{Request: &pb.SessionRequest_Hello{Hello: &pb.SessionHello{
		ProducerGroup: c.config.Service, Instance: c.producer.instance, WantsRecords: true, Client: "tallymq-go",
		ChecksMax: checksMax,
	}}})
	var sending sync.Mutex
	for {
		reply, err := stream.Recv()
		if err != nil {
			return c.renewToken(callCtx, err)
		}
		c.sessionRefusal.Store(nil)
		check := reply.GetCheck()
		if check == nil {
			continue
		}
		answering.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, checkTimeout)
			defer cancel()
			answer := &pb.CheckAnswer{Check: check.Check}
			select {
			case slots <- struct{}{}:
				c.answer(ctx, check, answer)
				<-slots
			case <-ctx.Done():
			}
			sending.Lock()
			defer sending.Unlock()
			_ = stream.Send(&pb.SessionRequest{Request: &pb.SessionRequest_Answer{Answer: answer}})
		})
	}
}

// answer fills in the outcomes that are known. The first rule that applies to a half message decides:
//
//  1. If it is still open in this process, or depends on Python's pg_xact_status mode, it stays in doubt.
//  2. If it is stamped as having no database, only Config.Check can decide it.
//  3. The store decides by the marker row, if the client has a store.
func (c *Client) answer(ctx context.Context, check *pb.Check, answer *pb.CheckAnswer) {
	set := func(half *Half, decision Decision) {
		switch decision {
		case Commit:
			answer.CommitBits = withBit(answer.CommitBits, half.handle.record)
		case Rollback:
			answer.RollBackBits = withBit(answer.RollBackBits, half.handle.record)
		}
	}
	db, records, batch := c.database.Load(), check.GetRecords().GetRecords(), check.GetHalf()
	byStamp := map[tables.Stamp][]*Half{}
	for bit := uint32(0); int(bit) < 8*len(check.InDoubtBits) && len(records) > 0; bit++ {
		if !hasBit(check.InDoubtBits, bit) {
			continue
		}
		record := records[0]
		records = records[1:]
		half := &Half{
			c.producer, newID(check.Instance, check.Sequence, batch.GetFirstPosition()+bit),
			handle{shard: batch.GetShard(), index: batch.GetIndex(), batch: batch.GetBatch(), record: bit},
		}
		stamp := tables.Stamp{Database: record.Database, Server: record.DatabaseServer, Instance: record.DatabaseInstance}
		switch {
		case c.producer.isOpen(half.id) || headerOf(record, xactHeader) != "":
		case stamp == tables.NoDatabase:
			set(half, c.askApplication(ctx, check, half.id, record))
		case db != nil:
			byStamp[stamp] = append(byStamp[stamp], half)
		}
	}
	for stamp, halves := range byStamp {
		decisions := db.resolve(ctx, stamp, check.PreparedTimeMs, halves)
		for _, half := range halves {
			decision := decisions[half.id.String()]
			if set(half, decision); decision == Commit {
				// An answer gets no reply, and a marker may be deleted only after one.
				time.AfterFunc(confirmAfter, func() { c.producer.confirmSoon(half, db.confirmed) })
			}
		}
	}
}

// askApplication returns the decision of Config.Check, or Undecided if there is none or it fails.
func (c *Client) askApplication(ctx context.Context, check *pb.Check, id ID, record *pb.Record) (decision Decision) {
	if c.config.Check == nil {
		return Undecided
	}
	message, err := c.messageOf(check.Topic, record)
	ctx, span := c.config.Tracer.Start(ctx, tracing.Check, tracing.Subject{
		Topic: message.Topic, Headers: message.Headers, Attempt: int(check.Attempt), BodyBytes: len(message.Body),
	})
	span.SetID(id)
	defer func() { span.End(err) }()
	if err == nil {
		err = recovered(func() (err error) {
			decision, err = c.config.Check(ctx, &HalfMessage{message, id, time.UnixMilli(check.PreparedTimeMs), int(check.Attempt)})
			return err
		})
	}
	if err != nil {
		c.log.WarnContext(ctx, "tallymq: Config.Check failed, and will be asked again", "id", id, "error", err)
		return Undecided
	}
	return decision
}

// recovered calls a function of the application, and turns its panic into an error.
func recovered(call func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
		}
	}()
	return call()
}

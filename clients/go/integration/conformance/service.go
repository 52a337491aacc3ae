package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"
	"time"

	"tallymq.example/tallymq"
)

// service hides the differences between the drivers. Without a database, it has only its settings and its client.
type service[Tx any] struct {
	settings   command
	client     *tallymq.Client
	store      *tallymq.Store[Tx]
	exec       func(ctx context.Context, tx Tx, statement string) error
	execInPool func(ctx context.Context, statement string) error
}

// run serves until the command "stop". It returns the error of a start that has failed.
func (s service[Tx]) run() error {
	if s.settings.ResourceMs != 0 {
		time.Sleep(milliseconds(s.settings.ResourceMs))
		emit(map[string]any{"event": "resource", "open": true})
		defer emit(map[string]any{"event": "resource", "open": false})
	}
	var running sync.WaitGroup
	if err := s.awaitStart(s.startConsumers(&running)); err != nil {
		check(s.client.Close(context.Background()))
		return err
	}
	emit(event{Event: "started"})
	cancels := map[string]context.CancelFunc{}
	for next := <-control; next.Command != "stop"; next = <-control {
		ctx := requestContext(next.Traceparent)
		switch next.Command {
		case "begin":
			ctx, cancels[next.ID] = context.WithCancel(ctx)
			go func() { emitEnd(next.ID, s.transact(ctx, next.ID)) }()
		case "cancel":
			cancels[next.ID]()
		case "send":
			go func() { emitEnd(next.ID, errorOf(s.client.Publish(ctx, messageOf(next)))) }()
		case "read":
			go func() { emitEnd(next.ID, s.execInPool(ctx, "SELECT 1")) }()
		case "flush":
			go s.flush(next)
		case "health":
			emitHealth(s.client.Health())
		}
	}
	if s.settings.ShutdownTimeoutMs == 0 {
		check(s.client.Close(context.Background()))
		running.Wait()
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), milliseconds(s.settings.ShutdownTimeoutMs))
	defer cancel()
	log.Print("Close returned ", s.client.Close(ctx))
	return nil
}

// awaitStart waits until the client is ready or Store.Run has failed, if the start is one that may be refused.
func (s service[Tx]) awaitStart(returned <-chan error) error {
	failsFast := s.settings.FailFast == nil || *s.settings.FailFast
	for failsFast && s.store != nil && !s.client.Health().Ready {
		select {
		case err := <-returned:
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
	return nil
}

// closePool waits for the pool to close, unless the stop has a limit.
func closePool(settings command, close func()) {
	if settings.ShutdownTimeoutMs == 0 {
		close()
	} else {
		go close()
	}
}

// startConsumers returns a channel for the result of Store.Run.
func (s service[Tx]) startConsumers(running *sync.WaitGroup) <-chan error {
	ctx := context.Background()
	options := handlerOptions(s.settings)
	for _, topic := range []string{s.settings.Topic, s.settings.OtherTopic} {
		switch {
		case topic == "":
		case s.store == nil:
			running.Go(func() { log.Print("Consume returned ", s.client.Consume(ctx, topic, options, s.consume)) })
		default:
			s.store.Handle(topic, options, s.handle)
		}
	}
	participant := options
	participant.SagaParticipant = true
	for _, topic := range s.settings.SagaTopics {
		s.store.Handle(topic, participant, s.handle)
	}
	returned := make(chan error, 1)
	if s.store != nil {
		running.Go(func() {
			err := s.store.Run(ctx)
			log.Print("Run returned ", err)
			returned <- err
		})
	}
	return returned
}

func (s service[Tx]) transact(ctx context.Context, id string) error {
	ready := event{Event: "ready", ID: id}
	return s.store.Transact(ctx, func(tx Tx, out *tallymq.Out) error { return s.obey(ctx, ready, tx, out) })
}

func (s service[Tx]) flush(request command) {
	ctx, cancel := context.WithTimeout(context.Background(), milliseconds(request.TimeoutMs))
	defer cancel()
	emit(map[string]any{"event": "flushed", "id": request.ID, "finished": s.client.Flush(ctx)})
}

func emitEnd(id string, err error) {
	switch {
	case err == nil:
		emit(event{Event: "ended", ID: id, Outcome: "committed"})
	case errors.Is(err, tallymq.ErrOutcomeUnknown), errors.Is(err, tallymq.ErrTxEnded):
		emit(event{Event: "ended", ID: id, Outcome: "unknown", Error: err.Error()})
	default:
		emit(event{Event: "ended", ID: id, Outcome: "failed", Error: err.Error()})
	}
}

func (s service[Tx]) consume(ctx context.Context, m *tallymq.Delivery) error {
	var none Tx
	return s.handle(ctx, none, m, nil)
}

func (s service[Tx]) handle(ctx context.Context, tx Tx, m *tallymq.Delivery, out *tallymq.Out) error {
	if s.settings.HandlerTimeoutMs != 0 {
		ctx = context.WithoutCancel(ctx)
	}
	content, err := payloadOf(m, s.settings.Payload)
	if err != nil {
		return err
	}
	handling := event{
		Event: "handling", ID: fmt.Sprint("h", handlerCalls.Add(1)), Attempt: m.Attempt, TraceID: traceID(ctx),
		payload: content, LastAttempt: m.LastAttempt, FencingToken: m.FencingToken,
	}
	if m.Saga != nil {
		handling.Saga = map[string]any{"id": m.Saga.ID, "phase": m.Saga.Phase, "results": m.Saga.Results}
	}
	return s.obey(ctx, handling, tx, out)
}

// obey runs a transaction's commands, until one of them ends it.
func (s service[Tx]) obey(ctx context.Context, first event, tx Tx, out *tallymq.Out) error {
	queue := make(chan command, 64)
	queues.Store(first.ID, queue)
	defer queues.Delete(first.ID)
	emit(first)
	var cancelled <-chan struct{}
	if first.Event == "ready" { // A handler has no event with which to report its end.
		cancelled = ctx.Done()
	}
	lastError := errors.New("the application failed")
	for {
		var next command
		select {
		case next = <-queue:
		case <-cancelled:
			return ctx.Err()
		}
		var err error
		switch next.Command {
		case "sql":
			err = s.exec(ctx, tx, next.SQL)
		case "pool_sql":
			err = s.execInPool(ctx, next.SQL)
		case "publish":
			err = out.Publish(messageOf(next))
		case "plain_publish":
			err = s.publishPlainly(ctx, next)
		case "return":
			if next.Result != nil && out != nil {
				return out.SetSagaResult(next.Result)
			}
			return nil
		case "postpone":
			return tallymq.Postpone(milliseconds(next.DelayMs))
		case "decline":
			return tallymq.Decline(next.Reason)
		case "throw":
			return lastError
		case "reject", "return_reject":
			return tallymq.Reject(lastError)
		case "fatal":
			panic(lastError)
		}
		ready := event{Event: "ready", ID: first.ID}
		if err != nil {
			lastError = err
			ready.Error = err.Error()
		}
		emit(ready)
	}
}

func (s service[Tx]) publishPlainly(ctx context.Context, step command) error {
	if step.Immediate {
		ctx = tallymq.Immediate(ctx)
	}
	return errorOf(s.client.Publish(ctx, messageOf(step)))
}

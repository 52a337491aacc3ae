package tallymq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"tallymq.example/tallymq/internal/tables"
	"tallymq.example/tallymq/internal/tracing"
	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	outagePauseMax = 5 * time.Second
	// refusedPause is how long a worker rests after the database has refused it a connection because of a limit.
	refusedPause = time.Second
)

// outage is a failure that is not the message's fault. The message waits, and uses no attempt.
type outage struct {
	cause error
	// lostConnection is set if the database connection broke after the handler had begun.
	lostConnection bool
}

func (o *outage) Error() string { return o.cause.Error() }
func (o *outage) Unwrap() error { return o.cause }

var errGiveBack = errors.New("the message is given back unhandled")

// leased identifies one delivery of a message.
type leased struct {
	queue         uint32
	lease, offset uint64
}

// work is a message that the consumer holds.
type work struct {
	leased
	batch        *pb.Delivery
	size         int
	run          *keyRun
	fencingToken uint64
	reporter     *reporter
	stream       *subscription
	status       atomic.Pointer[workStatus]
	// ctx has the trace of the latest attempt, and span is nil between attempts. Only the worker uses them.
	ctx  context.Context
	span tracing.Span
	// consumer.mu guards these.
	extended time.Time
	isLost   bool
}

// consumer receives one topic for one group, and runs its handler.
//
// The broker leases a key to one consumer at a time, and a keyRun keeps the order within such a lease.
type consumer struct {
	client   *Client
	topic    string
	options  HandlerOptions
	handle   func(context.Context, *Delivery) error
	id       uint64
	log      *slog.Logger
	gate     *gate            // nil without a store
	claim    *groupClaim      // nil without a store
	losses   *lostConnections // nil without a store
	watchdog *watchdog

	deadLetters minuteCounter
	sagaWarning sync.Once

	// stopping ends when the shutdown begins, handling when running handlers must give up, and reporting when the last
	// outcomes have been sent.
	stopping, handling, reporting context.Context
	workers, reporters            sync.WaitGroup

	mu         sync.Mutex
	held       map[leased]*work
	backlog    backlog
	runSizeMax int
	active     map[*work]struct{} // the messages that have a worker
	awaited    string             // what the consumer needs before it subscribes, for Health
	refusedAt  time.Time          // when a subscription was last refused
	refusal    *Error
	lastStart  time.Time // when a worker last took a message
	// duration is a moving average of the handler's run time.
	duration time.Duration
	// abandoned has the leases that were partly given back because they had not arrived, with the time.
	abandoned map[leased]time.Time
	shards    map[uint32]*reporter
	streams   map[*subscription]struct{}
}

// Consume runs a handler without a database, until ctx ends or the client is closed. It treats leases, key order,
// errors, panics and shutdown as Store.Run does. Without an inbox, a message is handled at least once: after a crash
// it may be handled again. So a shutdown waits even for a handler that ignores its context, unless
// HandlerOptions.Timeout is set.
func (c *Client) Consume(ctx context.Context, topic string, options HandlerOptions, handler func(context.Context, *Delivery) error) error {
	options, err := options.complete(c, topic, handler)
	if err != nil {
		return err
	}
	if options.SagaParticipant {
		return errors.New("tallymq: HandlerOptions.SagaParticipant needs a database for the saga's barriers; use Store.Handle")
	}
	watchdog := newWatchdog(options)
	handle := func(ctx context.Context, m *Delivery) error {
		m.work.noteCall()
		m.work = nil
		if options.Timeout == 0 {
			return handler(ctx, m)
		}
		return watchdog.call(ctx, func(ctx context.Context) error { return handler(ctx, m) })
	}
	return c.runConsumers(ctx, func(ctx context.Context) error {
		k := c.newConsumer(topic, options, nil, watchdog, handle)
		c.parts.Store(k, nil)
		defer c.parts.Delete(k)
		return k.run(ctx, nil)
	})
}

// newConsumer returns a consumer that has not yet run. Without a store, gate is nil.
func (c *Client) newConsumer(topic string, options HandlerOptions, gate *gate, watchdog *watchdog, handle func(context.Context, *Delivery) error) *consumer {
	return &consumer{
		client: c, topic: topic, options: options, handle: handle, gate: gate, id: rand.Uint64() | 1,
		log:  c.log.With("topic", topic, "group", options.Group),
		held: map[leased]*work{}, abandoned: map[leased]time.Time{}, shards: map[uint32]*reporter{},
		streams: map[*subscription]struct{}{}, active: map[*work]struct{}{}, watchdog: watchdog,
		backlog: backlog{byKey: map[uint64]*keyRun{}}, runSizeMax: keyRunMax, awaited: "the broker",
	}
}

// join finds the consumer's topic, runs the check unless that is nil, and stores the retry policy. It waits out an
// outage, until ctx ends.
func (k *consumer) join(ctx context.Context, check *renameCheck) error {
	c := k.client
	err := outlastOutage(ctx, func() error {
		if err := c.awaitDeclaration(ctx, k.topic); err != nil {
			return err
		}
		_, err := c.broker.topic(ctx, k.topic)
		return err
	})
	// By now the broker answers, so a start during its outage costs no query of the inbox. The policy comes last, because
	// a refused consumer must leave no group behind.
	if err == nil && check != nil {
		err = check.run(ctx, k)
	}
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	k.noteWait("the broker")
	return outlastOutage(ctx, func() error { return c.putRetryPolicy(ctx, k.topic, k.options.Group, k.options.Retry) })
}

// run consumes until ctx ends. Without a store, check is nil.
func (k *consumer) run(ctx context.Context, check *renameCheck) error {
	c := k.client
	stopping, stop := context.WithCancel(ctx)
	defer stop()
	handling, stopHandling := context.WithCancel(context.WithoutCancel(ctx))
	defer stopHandling()
	defer context.AfterFunc(c.alive, stopHandling)()
	reporting, stopReporting := context.WithCancel(c.alive)
	defer stopReporting()
	k.stopping = stopping
	k.handling = handling
	k.reporting = reporting
	err := k.join(ctx, check)
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return err
	}
	k.noteWait("")

	var failure error
	hasWorked := false
	receive := func(ctx context.Context) {
		c.broker.onEachNode(ctx, k.subscribe, func(err *Error) {
			k.mu.Lock()
			defer k.mu.Unlock()
			hasWorked = hasWorked || len(k.shards) > 0
			switch {
			case err.retryable:
			case !hasWorked && (err.Name == "PERMISSION_DENIED" || err.Name == "CONSUMER_KIND_CONFLICT"):
				failure = err
				stop()
			default:
				k.refusedAt = time.Now()
				k.refusal = err
				k.logRarely(slog.LevelError, "tallymq: the subscription was refused, and will be tried again", err)
			}
		})
		k.mu.Lock()
		defer k.mu.Unlock()
		k.giveBackWaiting()
	}
	if k.claim == nil {
		receive(stopping)
	} else {
		k.claim.whileAllowed(stopping, receive)
	}

	grace := time.AfterFunc(c.config.Timeout, stopHandling)
	k.workers.Wait()
	grace.Stop()
	flushing, cancel := context.WithTimeout(reporting, attemptTimeout)
	defer cancel()
	for _, r := range k.shards {
		r.flush(flushing)
	}
	stopReporting()
	k.reporters.Wait()
	return failure
}

func (k *consumer) logRarely(level slog.Level, message string, err error) {
	k.client.logRarely(level, k.options.Group+" "+k.topic, message, "topic", k.topic, "group", k.options.Group, "error", err)
}

// dispatch starts the waiting messages for which there are workers. The caller holds k.mu.
func (k *consumer) dispatch() {
	for len(k.backlog.ready) > 0 && len(k.active) < k.options.Workers && k.stopping.Err() == nil {
		w := k.backlog.take()
		k.active[w] = struct{}{}
		k.lastStart = time.Now()
		k.workers.Go(func() { k.process(w) })
	}
	for s := range k.streams {
		if k.owesGrant(s) {
			signal(s.wake)
		}
	}
}

// isStalled reports whether all workers have been busy for a lease, so that other consumers should get the waiting
// messages. The caller holds k.mu.
func (k *consumer) isStalled() bool {
	return len(k.active) == k.options.Workers && time.Since(k.lastStart) > k.options.Lease
}

// giveBackWaiting gives back the runs that have no worker. The caller holds k.mu.
func (k *consumer) giveBackWaiting() {
	for len(k.backlog.ready) > 0 {
		k.finish(k.backlog.take(), errGiveBack)
	}
}

// process handles a message and reports the outcome.
func (k *consumer) process(w *work) {
	began := time.Now()
	w.ctx = k.handling
	err := errGoexit
	unlock := func() {}
	var refusal error
	defer func() {
		k.mu.Lock()
		isDead := w.makesDeadLetter(err)
		k.finish(w, err)
		k.mu.Unlock()
		if isDead {
			k.logDeadLetter(w, err)
		}
		w.endProcessing(err)
		w.status.Store(nil)
		if w.batch.Suspect {
			// If the next suspect killed the process before this outcome is stored, both would use an attempt.
			w.reporter.flush(k.handling)
		}
		unlock()
		if refusal != nil {
			w.status.Store(&workStatus{outage: refusal})
			sleep(k.stopping, jitter(refusedPause))
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.active, w)
		if elapsed := time.Since(began); k.duration == 0 {
			k.duration = elapsed
		} else {
			k.duration += (elapsed - k.duration) / 8
		}
		k.dispatch()
	}()
	id := idOfRecord(w.batch, int(w.offset-w.batch.FirstOffset))
	for retries := 0; ; retries++ {
		unlock = k.takeTurn(w.batch.Suspect || k.losses.isSuspect(id))
		result := k.attempt(w)
		waits, isOutage := errors.AsType[*outage](result)
		if !isOutage {
			err = result
			return
		}
		unlock()
		unlock = func() {}
		w.endProcessing(result)
		w.status.Store(&workStatus{outage: result})
		warning := "tallymq: messages wait, without using attempts"
		if tables.IsReadOnly(result) {
			// A failover begins with broken connections, whose warning would suppress this one.
			warning += ", because the database is read-only"
		}
		k.logRarely(slog.LevelWarn, warning, result)
		if !waits.lostConnection && tables.IsTooManyConnections(result) {
			// The workers that have a connection may never leave it idle, so one of them must get this message.
			refusal = result
			err = errGiveBack
			return
		}
		sleep(k.stopping, backoff(retries+3, outagePauseMax))
		if retries >= quickRetries && tables.IsReadOnly(result) {
			k.client.readOnly.awaitTurn(k.stopping)
		}
	}
}

// takeTurn waits until a handler may run, and returns the function that ends its turn.
// A turn also ends after a lease, since the call may never return.
func (k *consumer) takeTurn(isSuspect bool) func() {
	end := k.client.turns.take(k.stopping, k, isSuspect)
	overrun := time.AfterFunc(k.options.Lease, end)
	return func() {
		overrun.Stop()
		end()
	}
}

// attempt calls the handler once, unless the message must be given back.
func (k *consumer) attempt(w *work) error {
	if k.gate != nil {
		if !k.gate.enter(k.stopping, k.topic) {
			return errGiveBack
		}
		defer k.gate.leave(k.topic)
	}
	if err := k.confirmLease(w); err != nil {
		return err
	}
	m, err := k.client.deliveryOf(w.batch, int(w.offset-w.batch.FirstOffset), k.options.Group)
	m.work = w
	m.FencingToken = w.fencingToken
	k.warnOfCommand(m)
	k.startProcessing(w, m)
	if err != nil {
		err = Reject(err)
	} else {
		err = recovered(func() error {
			ctx, cancel := context.WithCancel(w.ctx)
			defer cancel()
			defer time.AfterFunc(k.options.Lease, func() {
				k.logRarely(slog.LevelWarn, "tallymq: a handler may be stuck", fmt.Errorf("it has run for over %v on message "+
					"%v; raise Lease if this is normal, or else look for an exhausted pool and set HandlerOptions.Timeout",
					k.options.Lease, m.ID))
			}).Stop()
			if extract := k.client.config.ExtractTrace; extract != nil {
				ctx = extract(ctx, m.Headers)
				w.ctx = context.WithoutCancel(ctx)
			}
			return k.handle(ctx, m)
		})
	}
	var waits *outage
	switch {
	case err == nil || errors.As(err, &waits):
	case errors.Is(err, errPartlyApplied): // Not even a shutdown may give this message back.
		k.log.WarnContext(w.ctx, "tallymq: a message was partly applied", "id", m.ID, "error", err)
	case k.handling.Err() != nil && errors.Is(err, errAbandoned):
		k.log.WarnContext(w.ctx, "tallymq: the shutdown no longer waits for a handler", "id", m.ID, "error", err)
		return errGiveBack
	case k.handling.Err() != nil || k.stopping.Err() != nil && errors.Is(err, ErrClosed):
		return errGiveBack // The shutdown has interrupted the handler.
	case verdictOf(err).keepsAttempt:
		if verdictOf(err).lacksUnit {
			k.logRarely(slog.LevelWarn, "tallymq: a message was postponed by less than 1 ms, so it comes again at once; "+
				"give the delay a unit, as in Postpone(30*time.Second)", err)
		}
	case isBrokerOutage(err):
		return &outage{cause: err}
	default:
		k.log.WarnContext(w.ctx, "tallymq: a message failed", "id", m.ID, "attempt", m.Attempt, "error", err)
	}
	return err
}

// warnOfCommand warns once if a saga waits for a handler without an inbox. Such a handler may keep the barrier by hand,
// in a database that the client cannot see.
func (k *consumer) warnOfCommand(m *Delivery) {
	if hasInbox := k.gate != nil; !hasInbox && m.isCommand() {
		k.sagaWarning.Do(func() {
			k.log.Warn("tallymq: a handler got a saga's command, and the saga waits for a reply; unless the handler " +
				"replies by itself, set HandlerOptions.SagaParticipant in Store.Handle")
		})
	}
}

// confirmLease returns nil if the handler may begin. It extends the lease first in two cases. For a suspect, that makes
// an expiry use an attempt. And a lease whose renewal is overdue, as after a pause of the process, may have ended, so
// that another consumer has gone on to later messages of the key.
func (k *consumer) confirmLease(w *work) error {
	k.claim.catchUp(k.stopping)
	k.mu.Lock()
	isOverdue := !w.isLost && time.Since(w.extended) > k.options.Lease*3/4
	k.mu.Unlock()
	if (w.batch.Suspect || isOverdue) && k.stopping.Err() == nil {
		if err := w.reporter.extend(k.stopping, []*work{w}, w.batch.Suspect); err != nil && k.stopping.Err() == nil {
			return &outage{cause: err}
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if w.isLost || w.run.isCancelled || k.stopping.Err() != nil || k.claim.mustWait() {
		return errGiveBack
	}
	return nil
}

// isBrokerOutage reports whether a handler has failed because the broker did not take one of its calls. A call that
// only ran out of the handler's own time does not count, since the message may be the cause of that.
func isBrokerOutage(err error) bool {
	var refusal *Error
	isOutage := errors.Is(err, ErrUnavailable) && errors.As(err, &refusal) || hasExpiredCertificate(err)
	return isOutage && !isVerdict(err)
}

// settle queues the outcome of a message, unless its lease is lost. The caller holds k.mu.
func (k *consumer) settle(w *work, err error) {
	switch {
	case w.isLost:
		k.forget(w)
	case err == nil:
		k.forget(w)
		w.reporter.addDone(w)
	default:
		// Each of these may need a call of its own. So it keeps its credit and its lease until the broker has answered.
		w.stream.unreported++
		w.stream.unreportedBytes += w.size
		w.reporter.queued.held = append(w.reporter.queued.held, w)
		w.reporter.add(w.leased, err)
	}
}

// forget ends the renewal of a message's lease. The caller holds k.mu.
func (k *consumer) forget(w *work) {
	if k.held[w.leased] == w {
		delete(k.held, w.leased)
	}
}

// reported returns the credit of messages whose failure, postponement or release has been sent.
func (k *consumer) reported(works []*work) {
	if len(works) == 0 {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, w := range works {
		k.forget(w)
		w.stream.unreported--
		w.stream.unreportedBytes -= w.size
	}
	k.dispatch()
}

package tallymq

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	// leaderlessMax is how long all shards may lack a leader before that is a problem. An election takes less.
	leaderlessMax = 10 * time.Second
	// refusalKept is longer than the pause after which a refused subscription is tried again.
	refusalKept = 10 * time.Second
)

// Health is the state of a client, with its store and its consumers.
type Health struct {
	// Live is for a liveness probe. It is false only if a restart can help, and never because of an outage.
	Live bool
	// Ready is for alerts, and for the readiness probe of a worker. An outage of the broker or of the relay makes it
	// false, so keep it out of the probe of a service that answers requests.
	Ready bool
	// Problems says what is wrong, and names the broker or the database if that is the cause. The log has the errors.
	// A background loop that keeps failing, a refusal of checks, messages whose rows another database session holds,
	// a group that is shared with another schema, and half messages of a service that keeps its sent rows are problems
	// that affect neither Live nor Ready.
	Problems []string
	// OldestHandler is nil if no handler runs. A slow handler affects neither Live nor Ready.
	OldestHandler *RunningHandler
}

// RunningHandler is a call of a handler that has neither returned nor been abandoned.
type RunningHandler struct {
	// Topic and Group say which handler it is.
	Topic, Group string
	// Running is the time since the call began.
	Running time.Duration
}

// Health returns at once with what the client knows. The client notices an outage of the broker by itself, and one of
// the database once a message waits for it.
func (c *Client) Health() Health {
	h := Health{Live: true}
	if c.stopping.Err() != nil {
		h.add("the client is closed")
	}
	c.broker.reportHealth(&h)
	for topic, d := range c.declarations {
		if !isClosed(d.done) {
			h.add("the broker has not yet confirmed the topic %s", topic)
		} else if d.err != nil && c.alive.Err() == nil {
			h.addFatal("the topic %s cannot be declared", topic)
		}
	}
	for part := range c.parts.Range {
		part.(healthReporter).reportHealth(&h)
	}
	h.Ready = len(h.Problems) == 0
	h.Problems = append(h.Problems, c.loops.problems(time.Now())...)
	for part := range c.parts.Range {
		if store, isStore := part.(interface{ notices() []string }); isStore {
			h.Problems = append(h.Problems, store.notices()...)
		}
	}
	for problem := range c.renameProblems.Range {
		h.Problems = append(h.Problems, problem.(string))
	}
	if refusal := c.sessionRefusal.Load(); refusal != nil {
		h.add("the broker refuses to send checks: %s", refusal.summary())
	}
	slices.Sort(h.Problems)
	h.Problems = slices.Compact(h.Problems)
	return h
}

// healthReporter is a store, or a consumer without one.
type healthReporter interface {
	reportHealth(*Health)
}

func (h *Health) add(format string, args ...any) {
	h.Problems = append(h.Problems, fmt.Sprintf(format, args...))
}

// addFatal adds a problem that does not pass by itself.
func (h *Health) addFatal(format string, args ...any) {
	h.Live = false
	h.add(format, args...)
}

func (b *broker) reportHealth(h *Health) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case isRejection(b.problem):
		h.add("the broker rejects the client's credentials: %s", statusError(b.problem).summary())
	case b.problem != nil:
		h.add("the broker is unavailable: %s", statusError(b.problem).Name)
	case b.route == nil:
		h.add("the broker has not answered yet")
	case b.isLeaderlessFor(leaderlessMax + b.spread()):
		h.add("the broker has no leader")
	}
}

func (s *Store[Tx]) reportHealth(h *Health) {
	s.db.relay.reportHealth(h)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.state == awaitingDatabase:
		h.add("Store.Run waits for the database")
	case s.state == failed:
		h.addFatal("Store.Run has returned an error")
	case s.state != running && len(s.handlers) > 0:
		h.add("the store has handlers, but Store.Run is not running")
	case len(s.consumers) < len(s.handlers):
		h.add("Store.Run is stopping")
	}
	for _, k := range s.consumers {
		k.reportHealth(h)
	}
}

// notices returns a problem for each handler whose messages have long been blocked, or whose group has two databases,
// and one for half messages that a group with kept rows does not keep.
func (s *Store[Tx]) notices() (problems []string) {
	if problem := s.db.unkeptProblem(); problem != "" {
		problems = append(problems, problem)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.consumers {
		if problem := k.claim.problem(); problem != "" {
			problems = append(problems, problem)
		}
	}
	for _, in := range s.handlers {
		if problem := in.blocked.problem(); problem != "" {
			problems = append(problems, problem)
		}
	}
	return problems
}

func (k *consumer) reportHealth(h *Health) {
	name := fmt.Sprintf("the group %s on the topic %s", k.options.Group, k.topic)
	if k.watchdog.isExhausted() {
		h.addFatal("all workers of %s are stuck in calls that have ignored their time limit", name)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.awaited != "" {
		h.add("%s waits for %s", name, k.awaited)
	}
	if k.claim.mustWait() {
		h.add("%s", k.claim.problem())
	}
	if time.Since(k.refusedAt) < refusalKept {
		h.add("the broker refuses the subscription of %s: %s", name, k.refusal.summary())
	}
	for w := range k.active {
		var refusal *Error
		switch status := w.status.Load(); {
		case status == nil || errors.Is(status.outage, errTooManyCalls):
		case errors.Is(status.outage, ErrUnavailable) || errors.As(status.outage, &refusal):
			h.add("%s waits for the broker", name)
		case status.outage != nil:
			h.add("%s waits for the database", name)
		case h.OldestHandler == nil || time.Since(status.calledAt) > h.OldestHandler.Running:
			h.OldestHandler = &RunningHandler{Topic: k.topic, Group: k.options.Group, Running: time.Since(status.calledAt)}
		}
	}
}

// noteWait records what the consumer needs before it subscribes, or "" once it needs nothing more.
func (k *consumer) noteWait(awaited string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.awaited = awaited
}

// workStatus says since when a message's handler runs, or else why the message waits.
type workStatus struct {
	calledAt time.Time
	outage   error
}

// noteCall records that the message's handler begins, which ends any wait.
func (w *work) noteCall() { w.status.Store(&workStatus{calledAt: time.Now()}) }

package tallymq

import (
	"errors"
	"sync"
	"time"
)

// deadLetterLogsMax is how many dead letters a consumer logs in a minute, so that a storm does not use up the quota
// of an error tracker.
const deadLetterLogsMax = 10

// minuteCounter counts events in windows of a minute.
type minuteCounter struct {
	mu        sync.Mutex
	windowEnd time.Time
	count     int
}

// add returns the number of events in the current window, including this one.
func (c *minuteCounter) add(now time.Time) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !now.Before(c.windowEnd) {
		c.windowEnd = now.Add(time.Minute)
		c.count = 0
	}
	c.count++
	return c.count
}

// makesDeadLetter reports whether an outcome makes the message a dead letter. The caller holds consumer.mu.
func (w *work) makesDeadLetter(err error) bool {
	decided := verdictOf(err)
	if err == nil || decided.keepsAttempt || w.isLost || errors.Is(err, errStale) || errors.Is(err, errGiveBack) {
		return false
	}
	return w.batch.LastAttempt || decided.deadLetter
}

func (k *consumer) logDeadLetter(w *work, err error) {
	log := k.log
	switch count := k.deadLetters.add(time.Now()); {
	case count == deadLetterLogsMax:
		log = log.With("note", "further dead letters are not logged for up to a minute")
	case count > deadLetterLogsMax:
		return
	}
	id := idOfRecord(w.batch, int(w.offset-w.batch.FirstOffset))
	log.ErrorContext(w.ctx, "tallymq: a message becomes a dead letter", "id", id, "attempt", w.batch.Attempt, "error", err)
}

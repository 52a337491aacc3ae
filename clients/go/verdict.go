package tallymq

import (
	"cmp"
	"errors"
	"time"
)

const retryDelayMax = 24 * time.Hour

var errPostponed = errors.New("the handler has postponed the message")

// verdict is a handler's decision about its message.
type verdict struct {
	cause        error
	delay        time.Duration
	deadLetter   bool
	keepsAttempt bool
	isDecline    bool
	lacksUnit    bool // the delay looks like a plain number, which Go takes for nanoseconds
}

func (v *verdict) Error() string {
	if v.cause == nil {
		return "the handler gave no reason"
	}
	return v.cause.Error()
}

func (v *verdict) Unwrap() error { return v.cause }

// Verdict, KeepsAttempt and IsDecline show the decision to package tallytest.
func (v *verdict) Verdict() (deadLetter bool, delay time.Duration) { return v.deadLetter, v.delay }
func (v *verdict) KeepsAttempt() bool                              { return v.keepsAttempt }
func (v *verdict) IsDecline() bool                                 { return v.isDecline }

func isVerdict(err error) bool {
	_, ok := errors.AsType[*verdict](err)
	return ok
}

// verdictOf returns the outermost verdict in an error, or the zero value.
func verdictOf(err error) verdict {
	if decided, ok := errors.AsType[*verdict](err); ok {
		return *decided
	}
	return verdict{}
}

// Reject returns an error with which a handler makes its message a dead letter at once.
func Reject(cause error) error {
	return &verdict{cause: cause, deadLetter: true}
}

// RetryAfter returns an error with which a handler fails the attempt, and asks for the next one after a delay of at
// most a day. After the last attempt, the message becomes a dead letter; to wait without that limit, see Postpone.
func RetryAfter(delay time.Duration, cause error) error {
	return &verdict{cause: cause, delay: min(max(delay, 0), retryDelayMax)}
}

// Postpone returns an error with which a handler rolls back, and gets the message again after a delay of at most a day.
// That uses no attempt, so the handler must set its own deadline. On a topic that is ordered by key, the key's later
// messages wait too.
func Postpone(delay time.Duration) error {
	return &verdict{
		cause:        errPostponed,
		delay:        min(max(delay, time.Millisecond), retryDelayMax),
		keepsAttempt: true,
		lacksUnit:    delay > 0 && delay < time.Millisecond,
	}
}

// Decline returns an error with which a participant refuses a saga's action. The handler's work is rolled back, the
// message is acknowledged, and the saga's earlier steps are compensated. The starter gets the first 500 characters of
// the reason. For any other message, it acts like Reject.
func Decline(reason string) error {
	return &verdict{cause: errors.New(cmp.Or(reason, stepDeclined)), deadLetter: true, isDecline: true}
}

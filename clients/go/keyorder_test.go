package tallymq

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestKeyIsHeldUntilEachUnansweredFrameHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var holds keyHolds
		message := outgoing{topic: "jobs", key: "k"}
		done := make(chan struct{})
		close(done)
		holds.hold(t.Context(), &item{outgoing: message, done: done, err: ErrOutcomeUnknown, frameDeadline: time.Now()})
		holds.hold(t.Context(), &item{outgoing: message, done: done})

		untilExpiry, cancel := context.WithTimeout(t.Context(), clockMargin)
		defer cancel()
		equal(t, holds.wait(untilExpiry, outgoing{topic: "jobs", key: "other"}), nil)
		equal(t, errors.Is(holds.wait(untilExpiry, message), ErrUnavailable), true)
		equal(t, holds.wait(t.Context(), message), nil)
		equal(t, len(holds.released), 0)
	})
}

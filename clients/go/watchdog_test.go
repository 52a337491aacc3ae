package tallymq

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestAbandonedCallsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		watchdog := newWatchdog(HandlerOptions{Workers: 1, Timeout: time.Minute})
		release := make(chan struct{})
		hang := func(context.Context) error { <-release; return nil }
		for range callsPerWorker {
			equal(t, errors.Is(watchdog.call(t.Context(), hang), errAbandoned), true)
		}
		equal(t, errors.Is(watchdog.call(t.Context(), hang), errTooManyCalls), true)
		equal(t, watchdog.isExhausted(), true)
		close(release)
		synctest.Wait()
		equal(t, watchdog.isExhausted(), false)
		equal(t, watchdog.call(t.Context(), hang), nil)
	})
}

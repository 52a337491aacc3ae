package tallymq

import "testing"

func TestLargeProcessIsNotPausedForInspection(t *testing.T) {
	grow := func(goroutines int) {
		for range goroutines {
			go func() { <-t.Context().Done() }()
		}
	}
	var d deadlockDetector
	grow(goroutinesMax)
	equal(t, d.mayInspect(false), false)
	equal(t, d.mayInspect(true), true)
	grow(goroutinesMaxIfOverdue - goroutinesMax)
	equal(t, d.mayInspect(true), false)
}

package tallymq

import "testing"

func TestReserveConnectionReadsNoStacks(t *testing.T) {
	for _, reserves := range []bool{false, true} {
		d := deadlockDetector{client: &Client{config: Config{ReserveConnection: reserves}}}
		var h holder
		d.noteCall(&h)
		equal(t, h.goroutine == "", reserves)
		equal(t, d.mayInspect(true), !reserves)
	}
}

func TestLargeProcessIsNotPausedForInspection(t *testing.T) {
	grow := func(goroutines int) {
		for range goroutines {
			go func() { <-t.Context().Done() }()
		}
	}
	d := deadlockDetector{client: &Client{}}
	grow(goroutinesMax)
	equal(t, d.mayInspect(false), false)
	equal(t, d.mayInspect(true), true)
	grow(goroutinesMaxIfOverdue - goroutinesMax)
	equal(t, d.mayInspect(true), false)
}

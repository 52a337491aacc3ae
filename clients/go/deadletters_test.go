package tallymq

import (
	"testing"
	"time"
)

func TestCounterStartsAgainAfterAMinute(t *testing.T) {
	var counter minuteCounter
	start := time.Now()
	equal(t, counter.add(start), 1)
	equal(t, counter.add(start.Add(59*time.Second)), 2)
	equal(t, counter.add(start.Add(time.Minute)), 1)
}

package tallymq

import (
	"fmt"
	"testing"
)

func TestLaneDoesNotSplitItemsThatStayTogether(t *testing.T) {
	// The lane's window is full, so that cutting starts no sender.
	l := &lane{senders: laneWindow}
	for _, count := range []int{1_000, 100} {
		for i := range count {
			l.pending = append(l.pending, &item{staysWithNext: i < count-1})
		}
	}
	if count := len((&producer{}).cut(l)); count != 1_000 {
		t.Errorf("the frame has %d items, want the 1,000 of the first transaction", count)
	}
}

func TestTransactionsWithSameTopicsShareLaneUpToLimit(t *testing.T) {
	p := &producer{lanes: map[laneKey]*lane{}}
	laneOf := func(topics ...string) *lane {
		var items []*item
		for _, topic := range topics {
			items = append(items, &item{topic: topic})
		}
		return p.lane(laneKey{topics: topicsOf(items)})
	}
	if laneOf("a", "b", "a") != laneOf("b", "a") {
		t.Error("the same topics have two lanes")
	}
	if laneOf("a", "b") == laneOf("a") {
		t.Error("a pause of the topic b would hold up callers that need only a")
	}
	for i := range 2 * lanesMax {
		laneOf("a", fmt.Sprint(i))
	}
	if len(p.lanes) != lanesMax {
		t.Errorf("%d lanes are kept, want %d", len(p.lanes), lanesMax)
	}
}

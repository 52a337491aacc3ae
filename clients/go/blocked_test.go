package tallymq

import (
	"testing"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

func TestBlockedMessageWaitsForAThirdOfItsBlock(t *testing.T) {
	for _, each := range []struct {
		name            string
		count           int
		blocked, wanted time.Duration
	}{
		{"the first try", 12, 2 * time.Second, time.Second},
		{"a short lock on many keys", 300, 6 * time.Second, 2 * time.Second},
		{"a longer lock", 12, 21 * time.Second, 7 * time.Second},
		{"a lost worker with two messages", 2, time.Hour, 8 * time.Second},
		{"a lost worker with hundreds", 300, time.Hour, 30 * time.Second},
	} {
		blocked := newBlockedMessages(nil, tables.Inbox{})
		began := time.Now()
		var delay time.Duration
		for number := range each.count {
			delay = blocked.add(ID{byte(number), byte(number >> 8)}, &block{since: began}, began.Add(each.blocked))
		}
		if delay != each.wanted {
			t.Errorf("%s: the delay is %v, but should be %v", each.name, delay, each.wanted)
		}
	}
}

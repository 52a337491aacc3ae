package tallymq

import "testing"

// A batch states one queue count. If its records were routed with different counts, as just after queues were added,
// the broker would refuse the frame, for all its callers, with WRONG_QUEUE.
func TestBatchHasOneQueueCount(t *testing.T) {
	routed := func(topic string, queueCount uint32) *item {
		return &item{topic: topic, queue: 1, queueCount: queueCount}
	}
	items := []*item{routed("a", 8), routed("b", 4), routed("a", 8), routed("a", 4)}
	if count := fitting(items, sharedFrameBytes); count != 3 {
		t.Errorf("%d items share the frame, want 3", count)
	}
}

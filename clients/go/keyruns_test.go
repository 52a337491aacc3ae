package tallymq

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

// runRig is a consumer without workers, whose messages the test takes and finishes.
type runRig struct {
	*consumer
	t        *testing.T
	stream   *subscription
	reporter *reporter
}

func newRunRig(t *testing.T) runRig {
	k := &consumer{
		options: HandlerOptions{KeyRuns: true, Lease: time.Hour}, stopping: context.Background(), held: map[leased]*work{},
		backlog: backlog{byKey: map[uint64]*keyRun{}}, runSizeMax: keyRunMax,
	}
	return runRig{consumer: k, t: t, stream: &subscription{arriving: map[uint32]arrivingLease{}}, reporter: &reporter{consumer: k}}
}

func (r runRig) deliver(lease, firstOffset uint64, keys ...string) {
	batch := &pb.Delivery{Lease: lease, FirstOffset: firstOffset, OrderedByKey: true, Records: &pb.RecordBatch{}}
	for _, key := range keys {
		batch.Records.Records = append(batch.Records.Records, &pb.Record{Key: []byte(key)})
	}
	r.hold(batch, r.reporter, r.stream)
}

// drain lets all messages succeed, and returns each as "offset:token".
func (r runRig) drain() (handled []string) {
	for len(r.backlog.ready) > 0 {
		w := r.backlog.take()
		handled = append(handled, fmt.Sprint(w.offset, ":", w.fencingToken))
		r.finish(w, nil)
	}
	r.reported(r.reporter.queued.held)
	r.reporter.queued.held = nil
	if b := r.backlog; b.bytes != 0 || b.readyBytes != 0 || b.readyCount != 0 || len(b.byKey) != 0 || len(r.held) != 0 {
		r.t.Errorf("the drained backlog is %+v, and %d messages are held", b, len(r.held))
	}
	return handled
}

func (r runRig) expect(got, want any) {
	r.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Errorf("got %v, want %v", got, want)
	}
}

func TestKeysTakeTurnsAndTokensContinueInLaterReplies(t *testing.T) {
	r := newRunRig(t)
	r.deliver(100, 0, "a", "a", "a", "b", "b")
	r.expect(r.drain(), "[0:100 3:100 1:101 4:101 2:102]")
	r.deliver(100, 5, "a")
	r.expect(r.drain(), "[5:103]")
}

func TestFailureAlsoGivesBackWhatArrivesLater(t *testing.T) {
	r := newRunRig(t)
	r.deliver(100, 0, "a", "a")
	r.finish(r.backlog.take(), errors.New("broken"))
	r.deliver(100, 2, "a", "b")
	r.expect(r.drain(), "[3:100]")
	r.expect(len(r.reporter.queued.released), 2)
}

func TestLaterLeaseCancelsTheRemainsOfAnEarlierOne(t *testing.T) {
	r := newRunRig(t)
	r.deliver(100, 0, "a", "a")
	running := r.backlog.take()
	r.deliver(200, 0, "a")
	r.deliver(100, 2, "a")
	r.finish(running, nil)
	r.expect(r.drain(), "[0:200]")
}

func TestRunEndsWithItsFirstLease(t *testing.T) {
	r := newRunRig(t)
	r.deliver(100, 0, "a", "a", "a")
	r.backlog.ready[0].arrived = time.Now().Add(-2 * r.options.Lease)
	r.expect(r.drain(), "[0:100]")
	r.expect(len(r.reporter.queued.released), 2)
}

func TestRunSizeFollowsSpeedFailuresAndBytes(t *testing.T) {
	r := newRunRig(t)
	for duration, want := range map[time.Duration]int{0: 1, time.Second: 1, 10 * time.Millisecond: 25, time.Microsecond: 128} {
		r.duration = duration
		r.expect(r.runSize(), want)
	}
	r.duration = time.Microsecond
	r.deliver(100, 0, "a", "a")
	r.finish(r.backlog.take(), Postpone(0))
	r.expect(r.runSize(), 64)
	r.backlog.bytes = prefetchBytes
	r.expect(r.runSize(), 1)
}

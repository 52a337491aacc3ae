package tallymq

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

func TestUnfinishedMessageKeepsCreditAndLeaseUntilReported(t *testing.T) {
	for _, outcome := range []error{Postpone(time.Hour), errors.New("broken"), errGiveBack} {
		r := newRunRig(t)
		r.stream.records = 1
		r.deliver(100, 0, "a")
		r.finish(r.backlog.take(), outcome)
		r.options.Workers = 1
		r.expect(r.owesCredit(r.stream), false)
		r.expect(len(r.held), 1)
		r.reported(r.reporter.queued.held)
		r.expect(r.owesCredit(r.stream), true)
		r.expect(len(r.held), 0)
	}
}

func TestNearlyEqualPostponementsShareTheLongestDelay(t *testing.T) {
	failed := map[failure][]leased{{delay: 1005 * time.Millisecond}: {{}}}
	for _, ms := range []time.Duration{1000, 1010, 1020, 3_600_000, 3_600_500, 3_601_000, 3_601_001} {
		failed[failure{delay: ms * time.Millisecond, keepsAttempt: true}] = []leased{{}}
	}
	mergePostponements(failed)
	counts := map[int64]int{}
	for f, messages := range failed {
		counts[f.delay.Milliseconds()] = len(messages)
	}
	if want := (map[int64]int{1000: 1, 1005: 1, 1020: 2, 3_600_000: 1, 3_601_001: 3}); !maps.Equal(counts, want) {
		t.Errorf("the counts by delay are %v, want %v", counts, want)
	}
}

func TestOnlyAcknowledgementsThatNothingWaitsForLinger(t *testing.T) {
	for name, c := range map[string]struct {
		isOrdered            bool
		leaseAge             time.Duration
		outcomes             []error
		isSentNow, mayLinger bool
	}{
		"several":           {outcomes: []error{nil, nil}, mayLinger: true},
		"one":               {outcomes: []error{nil}},
		"a full request":    {outcomes: make([]error, rangesMax), isSentNow: true},
		"with a failure":    {outcomes: []error{nil, nil, errors.New("broken")}, isSentNow: true},
		"with key order":    {outcomes: []error{nil, nil}, isOrdered: true, isSentNow: true},
		"with an old lease": {outcomes: []error{nil, nil}, leaseAge: 40 * time.Minute, isSentNow: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRunRig(t)
				r.reporter.wake = make(chan struct{}, 1)
				records := &pb.RecordBatch{Records: slices.Repeat([]*pb.Record{{}}, len(c.outcomes))}
				r.hold(&pb.Delivery{OrderedByKey: c.isOrdered, Records: records}, r.reporter, r.stream)
				time.Sleep(c.leaseAge)
				r.reporter.sentAt = time.Now()
				for _, outcome := range c.outcomes {
					r.finish(r.backlog.take(), outcome)
				}
				synctest.Wait()
				r.expect(len(r.reporter.wake) == 1, c.isSentNow)
				r.expect(r.reporter.queued.mayLinger(), c.mayLinger)
				time.Sleep(gatherTime)
				synctest.Wait()
				r.expect(len(r.reporter.wake), 1)
			})
		})
	}
}

package tallymq

import "time"

const (
	// A consumer asks for as many messages of a key as one worker gets through in keyRunTime, up to keyRunMax.
	keyRunTime = 250 * time.Millisecond
	keyRunMax  = 128
)

// keyRun is the messages of one key in one lease. They are handled one after the other, for as long as each succeeds.
// Without HandlerOptions.KeyRuns or key order, each message is a run of its own. consumer.mu guards the fields.
type keyRun struct {
	keyHash, lease uint64
	arrived        time.Time
	// received counts its messages so far. The first may be finished before the last arrives.
	received     uint64
	waiting      []*work
	waitingBytes int
	hasWorker    bool
	// isCancelled is set once its other messages must be given back.
	isCancelled bool
}

// arrivingLease has the runs of a stream's latest lease on one queue, by key hash. A lease may span several replies.
type arrivingLease struct {
	lease uint64
	runs  map[uint64]*keyRun
}

// runOf returns the run to which a stream's next message belongs.
func (s *subscription) runOf(message leased, keyHash uint64) *keyRun {
	latest := s.arriving[message.queue]
	if message.lease < latest.lease {
		// A gateway has mixed the replies of two leaders, so the message's place in its run is unknown.
		return &keyRun{isCancelled: true}
	}
	if message.lease > latest.lease || latest.runs == nil {
		latest = arrivingLease{lease: message.lease, runs: map[uint64]*keyRun{}}
		s.arriving[message.queue] = latest
	}
	if latest.runs[keyHash] == nil {
		latest.runs[keyHash] = &keyRun{keyHash: keyHash, lease: message.lease, arrived: time.Now()}
	}
	return latest.runs[keyHash]
}

// backlog has the messages that wait for a worker. Its runs take turns, one message at a time. consumer.mu guards it.
type backlog struct {
	// ready has the runs with messages and without a worker.
	ready                  []*keyRun
	readyCount, readyBytes int
	// bytes also includes the messages that wait behind a running handler.
	bytes int
	// byKey has the latest unfinished run of each key.
	byKey map[uint64]*keyRun
}

// takeOverKey cancels the older of two runs of a key, whose lease must have ended.
func (b *backlog) takeOverKey(run *keyRun) {
	other := b.byKey[run.keyHash]
	if run.isCancelled || other == run {
		return
	}
	if other != nil && other.lease > run.lease {
		run.isCancelled = true
		return
	}
	if other != nil {
		other.isCancelled = true
	}
	b.byKey[run.keyHash] = run
}

// add appends a message to its run.
func (b *backlog) add(w *work) {
	run := w.run
	run.waiting = append(run.waiting, w)
	run.waitingBytes += w.size
	b.bytes += w.size
	if run.hasWorker {
		return
	}
	b.readyCount++
	b.readyBytes += w.size
	if len(run.waiting) == 1 {
		b.ready = append(b.ready, run)
	}
}

// take returns the next message of the run whose turn it is. A call of finish must follow.
func (b *backlog) take() *work {
	run := shift(&b.ready)
	run.hasWorker = true
	b.readyCount -= len(run.waiting)
	b.readyBytes -= run.waitingBytes
	w := shift(&run.waiting)
	run.waitingBytes -= w.size
	b.bytes -= w.size
	return w
}

// finish ends a run's turn. If the run is cancelled, finish removes and returns its other messages.
func (b *backlog) finish(run *keyRun) (dropped []*work) {
	run.hasWorker = false
	if len(run.waiting) > 0 && !run.isCancelled {
		b.ready = append(b.ready, run)
		b.readyCount += len(run.waiting)
		b.readyBytes += run.waitingBytes
		return nil
	}
	if b.byKey[run.keyHash] == run {
		delete(b.byKey, run.keyHash)
	}
	dropped = run.waiting
	b.bytes -= run.waitingBytes
	run.waiting = nil
	run.waitingBytes = 0
	return dropped
}

// shift removes and returns the first element, and lets the garbage collector free it.
func shift[T any](queue *[]*T) *T {
	first := (*queue)[0]
	(*queue)[0] = nil
	*queue = (*queue)[1:]
	return first
}

// runSize returns how many messages of a key to ask for. The caller holds k.mu.
func (k *consumer) runSize() int {
	// Messages behind a running handler hold back no credit, so only this limits their bytes.
	if !k.options.KeyRuns || k.duration == 0 || k.backlog.bytes >= prefetchBytes {
		return 1
	}
	return max(min(int(keyRunTime/k.duration), k.runSizeMax), 1)
}

// finish queues the outcome of a message that was taken from the backlog. Unless it has succeeded, the rest of its run
// is given back. The caller holds k.mu.
func (k *consumer) finish(w *work, err error) {
	// If the handler has become slow, the run would go on long after its group was paused.
	isOverdue := time.Since(w.run.arrived) > k.options.Lease
	if err != nil || w.isLost || isOverdue || k.stopping.Err() != nil {
		w.run.isCancelled = true
	}
	dropped := k.backlog.finish(w.run)
	k.settle(w, err)
	for _, later := range dropped {
		k.settle(later, errGiveBack)
	}
	// If most messages fail, long runs would only be delivered again and again.
	if len(dropped) > 0 {
		k.runSizeMax /= 2
	} else if err == nil {
		k.runSizeMax = min(k.runSizeMax+1, keyRunMax)
	}
}

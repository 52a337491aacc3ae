package tallymq

import (
	"context"
	"sync"
)

// turns decides which handler calls of a client may overlap.
//
// A suspect is a message that may have killed an earlier consumer. It overlaps with no other call of its consumer, and
// with no other suspect. So if it kills this process too, only the suspect uses an attempt.
type turns struct {
	mu       sync.Mutex
	ordinary map[*turn]struct{}
	suspects map[*turn]struct{}
}

// turn is a handler call's place in the order of arrival.
type turn struct {
	consumer *consumer
	ended    chan struct{}
}

func newTurns() *turns {
	return &turns{ordinary: map[*turn]struct{}{}, suspects: map[*turn]struct{}{}}
}

// take waits for the earlier calls that must not overlap with a new call, or until ctx ends. It returns the function
// that ends the new call's turn, which may be called repeatedly.
func (t *turns) take(ctx context.Context, k *consumer, isSuspect bool) (end func()) {
	own := &turn{consumer: k, ended: make(chan struct{})}
	for _, earlier := range t.enter(own, isSuspect) {
		select {
		case <-earlier.ended:
		case <-ctx.Done():
		}
	}
	return sync.OnceFunc(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.ordinary, own)
		delete(t.suspects, own)
		close(own.ended)
	})
}

// enter registers a turn, and returns the turns that it must wait for.
func (t *turns) enter(own *turn, isSuspect bool) (conflicts []*turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for other := range t.suspects {
		if isSuspect || other.consumer == own.consumer {
			conflicts = append(conflicts, other)
		}
	}
	if !isSuspect {
		t.ordinary[own] = struct{}{}
		return conflicts
	}
	for other := range t.ordinary {
		if other.consumer == own.consumer {
			conflicts = append(conflicts, other)
		}
	}
	t.suspects[own] = struct{}{}
	return conflicts
}

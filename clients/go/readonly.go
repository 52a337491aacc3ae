package tallymq

import (
	"context"
	"sync"
	"time"
)

const (
	// quickRetries is how many times a message is tried before it takes turns. Those tries rid the pool of the
	// connections to an old primary.
	quickRetries = 4
	// readOnlyInterval is the least time between two later tries of a client.
	readOnlyInterval = 750 * time.Millisecond
)

// readOnlySpell spaces the tries of all workers while the database is read-only. Each costs a login, because the
// connection is discarded in case it leads to an old primary. The zero value is valid.
type readOnlySpell struct {
	mu     sync.Mutex
	nextAt time.Time
	// ended is nil outside a spell.
	ended chan struct{}
}

// awaitTurn returns when the caller may try again, the spell is over, or ctx has ended.
func (s *readOnlySpell) awaitTurn(ctx context.Context) {
	s.mu.Lock()
	if s.ended == nil {
		s.ended = make(chan struct{})
	}
	ended := s.ended
	pause := max(time.Until(s.nextAt), 0)
	s.nextAt = time.Now().Add(pause + readOnlyInterval)
	s.mu.Unlock()
	select {
	case <-time.After(pause):
	case <-ended:
	case <-ctx.Done():
	}
}

// end lets all waiting workers go on, after one has found the database writable.
func (s *readOnlySpell) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended != nil {
		close(s.ended)
		s.ended = nil
		s.nextAt = time.Time{}
	}
}

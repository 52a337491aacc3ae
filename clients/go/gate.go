package tallymq

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// gate admits as many handlers of a store as its pool has connections, in the order of their arrival. Further handlers
// wait here and not in the pool, where they would take the connection that a running handler needs for a read.
type gate struct {
	// poolSize returns the pool's current limit, or 0 if it has none.
	poolSize func() int
	// isReserving is set while the handlers must leave one of several connections free.
	isReserving atomic.Bool

	mu      sync.Mutex
	running int
	waiting []chan struct{}
}

// enter waits until a handler may take a connection, and reports false if ctx ends first.
func (g *gate) enter(ctx context.Context) bool {
	admitted := make(chan struct{})
	g.mu.Lock()
	g.waiting = append(g.waiting, admitted)
	g.mu.Unlock()
	g.admit()
	select {
	case <-admitted:
		return true
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.waiting, admitted); i >= 0 {
		g.waiting = slices.Delete(g.waiting, i, i+1)
		return false
	}
	return true
}

func (g *gate) leave() {
	g.mu.Lock()
	g.running--
	g.mu.Unlock()
	g.admit()
}

// admit starts the waiting handlers that the limit allows, and reports whether others still wait.
func (g *gate) admit() (hasQueue bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 {
		return false
	}
	limit := g.poolSize()
	if limit > 1 && g.isReserving.Load() {
		limit--
	}
	for len(g.waiting) > 0 && (limit == 0 || g.running < limit) {
		close(g.waiting[0])
		g.waiting = g.waiting[1:]
		g.running++
	}
	return len(g.waiting) > 0
}

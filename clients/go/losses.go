package tallymq

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
)

const (
	// freeLossesMax is how many database connections may break under a message's handler before it runs alone. From
	// then on each loss uses an attempt, since the message may be the cause.
	freeLossesMax = 4
	// lossesKeptMax is the most messages whose losses are remembered.
	lossesKeptMax = 10_000
)

// lostConnections counts the database connections that have broken under a handler, by message. A count outlasts its
// delivery, or a message that breaks each connection would get new free runs whenever it comes back.
type lostConnections struct {
	mu    sync.Mutex
	byID  map[ID]lossCount
	total int
}

type lossCount struct {
	count int
	// latest is the number of the message's latest loss among those of all messages.
	latest int
}

func newLostConnections() *lostConnections {
	return &lostConnections{byID: map[ID]lossCount{}}
}

// judge takes the result of a message's transaction. It returns that result, unless it is a lost connection which is no
// longer free. It then returns an ordinary failure, which uses an attempt.
func (l *lostConnections) judge(id ID, result error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if result == nil {
		delete(l.byID, id)
		return nil
	}
	waits, isOutage := errors.AsType[*outage](result)
	if !isOutage || !waits.lostConnection {
		return result
	}
	l.total++
	count := l.byID[id].count + 1
	l.byID[id] = lossCount{count: count, latest: l.total}
	if len(l.byID) > lossesKeptMax {
		byAge := func(a, b ID) int { return cmp.Compare(l.byID[a].latest, l.byID[b].latest) }
		delete(l.byID, slices.MinFunc(slices.Collect(maps.Keys(l.byID)), byAge))
	}
	if count <= freeLossesMax {
		return result
	}
	return fmt.Errorf("the database connection has broken %d times under this message: %w", count, waits.cause)
}

// isSuspect reports whether a message has had all its free losses. Without a store, l is nil.
func (l *lostConnections) isSuspect(id ID) bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byID[id].count >= freeLossesMax
}

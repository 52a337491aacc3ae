package tallypgx

import (
	"errors"
	"sync"
)

var errStillInUse = errors.New("tallymq: the function returned while another goroutine was using its transaction, so " +
	"nothing was committed; wait for that goroutine")

// calls tracks the application's calls of a pgx.Tx, which is not safe for concurrent use. A goroutine that outlives
// its function could otherwise send a statement right after ROLLBACK, where it would commit by itself.
type calls struct {
	// ended is closed once the transaction has ended or its connection is cut.
	ended chan struct{}

	mu       sync.Mutex
	running  int
	isClosed bool
}

// enter begins a call. A late call waits for the end of the transaction, and pgx then refuses it.
func (c *calls) enter() {
	c.mu.Lock()
	isLate := c.isClosed
	if !isLate {
		c.running++
	}
	c.mu.Unlock()
	if isLate {
		<-c.ended
	}
}

// leave ends a call. After the end of the transaction, the count no longer matters.
func (c *calls) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
}

// close makes all further calls late, and reports whether an earlier call is still running.
func (c *calls) close() (isInUse bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
	return c.running > 0
}

// end lets the late calls go on.
func (c *calls) end() {
	if !c.hasEnded() {
		close(c.ended)
	}
}

func (c *calls) hasEnded() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

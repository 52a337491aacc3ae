package tallymq

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// expiryMargin is added to the wait for a frame's deadline, in case the estimate of the broker's time is ahead.
const expiryMargin = time.Second

type topicKey struct {
	topic, key string
}

// keyHolds keeps a key in order after a publish whose outcome is unknown. A caller otherwise waits for each message
// before it sends the next, which keeps their order through any retry.
type keyHolds struct {
	mu sync.RWMutex
	// released has a channel for each held key, which is closed when the hold ends.
	released map[topicKey]chan struct{}
}

// hold holds an item's key until the broker has answered the item's frame, or would refuse that frame as too late.
func (h *keyHolds) hold(ctx context.Context, it *item) {
	key := topicKey{it.topic, it.key}
	released := make(chan struct{})
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.released == nil {
		h.released = map[topicKey]chan struct{}{}
	}
	earlier := h.released[key]
	h.released[key] = released
	go func() {
		<-it.done
		if errors.Is(it.err, ErrOutcomeUnknown) {
			sleep(ctx, time.Until(it.frameDeadline)+clockMargin+expiryMargin)
		}
		if earlier != nil {
			<-earlier
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.released[key] == released {
			delete(h.released, key)
		}
		close(released)
	}()
}

// wait returns nil once a message can no longer overtake an earlier message of its key.
func (h *keyHolds) wait(ctx context.Context, message outgoing) error {
	h.mu.RLock()
	released := h.released[topicKey{message.topic, message.key}]
	h.mu.RUnlock()
	if released == nil {
		return nil
	}
	select {
	case <-released:
		return nil
	case <-ctx.Done():
		return unavailable(fmt.Errorf("an earlier message of the key may still be on its way: %w", ctx.Err()))
	}
}

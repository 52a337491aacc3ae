package tallymq

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// declaration is a topic of Config.Topics.
type declaration struct {
	// done is closed when the declaration has ended, with the result in err.
	done chan struct{}
	err  error
}

// declareTopics declares Config.Topics in the background, and waits out an outage.
func (c *Client) declareTopics() {
	c.declarations = map[string]*declaration{}
	for name, options := range c.config.Topics {
		d := &declaration{done: make(chan struct{})}
		c.declarations[name] = d
		c.background(func() {
			defer close(d.done)
			d.err = outlastOutage(c.alive, func() error { return c.DeclareTopic(c.alive, name, options) })
			if d.err != nil && c.alive.Err() == nil {
				c.log.Error("tallymq: a topic of Config.Topics cannot be declared", "topic", name, "error", d.err)
			}
		})
	}
}

// awaitDeclaration returns the result of a topic's declaration, if it has one. It waits until the Timeout.
func (c *Client) awaitDeclaration(ctx context.Context, topic string) error {
	d := c.declarations[topic]
	if d == nil {
		return nil
	}
	if isClosed(d.done) {
		return d.err // This saves each publish a timer.
	}
	timeout := time.After(c.config.Timeout)
	for {
		select {
		case <-d.done:
			return d.err
		case <-ctx.Done():
			return unavailable(fmt.Errorf("the topic %q is not declared yet: %w", topic, ctx.Err()))
		case <-timeout:
			return unavailable(notSent("The broker has not answered the declaration of the topic %q.", topic))
		case <-time.After(retryPauseMax):
			// The declaration waits for a renewed certificate, but the caller must not.
			if rejection := c.broker.rejection(ctx); rejection != nil {
				return rejection
			}
		}
	}
}

// outlastOutage repeats a call while the broker is unavailable or the client's certificate awaits its renewal, until
// ctx ends.
func outlastOutage(ctx context.Context, call func() error) error {
	for {
		err := call()
		if !errors.Is(err, ErrUnavailable) && !hasExpiredCertificate(err) || !sleep(ctx, retryPauseMax) {
			return err
		}
	}
}

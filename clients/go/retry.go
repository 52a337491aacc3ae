package tallymq

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

// RetryPolicy says how often and how soon a message that has failed is delivered again.
type RetryPolicy struct {
	// Attempts is the number of deliveries before a message becomes a dead letter: 1 to 1,000, and 16 by default.
	Attempts int
	// The wait starts at BackoffMin, and doubles with each attempt up to BackoffMax. Each is a millisecond to a day.
	// The defaults are 1 s and 5 minutes.
	BackoffMin, BackoffMax time.Duration
}

// complete validates a policy and fills in the defaults, unless the policy is the zero value.
func (p RetryPolicy) complete() (RetryPolicy, error) {
	if p == (RetryPolicy{}) {
		return p, nil
	}
	p.Attempts = cmp.Or(p.Attempts, 16)
	p.BackoffMax = cmp.Or(p.BackoffMax, max(5*time.Minute, p.BackoffMin)).Truncate(time.Millisecond)
	p.BackoffMin = cmp.Or(p.BackoffMin, min(time.Second, p.BackoffMax)).Truncate(time.Millisecond)
	switch {
	case p.Attempts < 1 || p.Attempts > 1000:
		return p, errors.New("tallymq: RetryPolicy.Attempts is 1 to 1,000")
	case p.BackoffMin <= 0 || p.BackoffMin > p.BackoffMax || p.BackoffMax > 24*time.Hour:
		return p, errors.New("tallymq: a RetryPolicy needs 1 ms <= BackoffMin <= BackoffMax <= a day")
	}
	return p, nil
}

// putRetryPolicy stores a consumer's policy for its group and topic, if the consumer has one.
func (c *Client) putRetryPolicy(ctx context.Context, topic, group string, policy RetryPolicy) error {
	if policy == (RetryPolicy{}) {
		return nil
	}
	request := &pb.PutGroupRequest{Name: group, Topic: topic, Settings: &pb.GroupSettings{
		AttemptsMax:  uint32(policy.Attempts),
		BackoffMsMin: uint32(policy.BackoffMin.Milliseconds()),
		BackoffMsMax: uint32(policy.BackoffMax.Milliseconds()),
	}}
	var reply pb.PutGroupReply
	if err := c.broker.callAny(ctx, pb.Admin_PutGroup_FullMethodName, request, &reply); err != nil {
		return err
	}
	log := c.log.With("topic", topic, "group", group)
	if reply.GroupWide {
		log.Warn("tallymq: until all nodes are upgraded, the retry policy applies to every topic of the group")
	}
	before := RetryPolicy{
		Attempts:   int(reply.Replaced.GetAttemptsMax()),
		BackoffMin: time.Duration(reply.Replaced.GetBackoffMsMin()) * time.Millisecond,
		BackoffMax: time.Duration(reply.Replaced.GetBackoffMsMax()) * time.Millisecond,
	}
	if reply.Replaced != nil && before != policy {
		log.Warn("tallymq: the retry policy has changed for all of the group's consumers", "from", before, "to", policy)
	}
	return nil
}

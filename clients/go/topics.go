package tallymq

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "tallymq.example/tallymq/tallymqv1"
)

// TopicOptions are the settings of a new topic. The zero value is valid.
type TopicOptions struct {
	// OrderedByKey delivers the messages of each key in order. Every message then needs a key.
	OrderedByKey bool
	// Priority delivers messages with a higher Message.Priority first. It excludes OrderedByKey.
	Priority bool
	// Queues is 1 to 1,024, by default 4 or the server's default_queues.
	// With Priority it is the number for each priority, and 1 by default.
	Queues int
	// Spread places the queues on different shards.
	Spread bool
	// Retention is how long messages are kept at least. The default is 7 days.
	Retention time.Duration
	// RetentionBytes is the most data to keep in each queue. By default there is no limit.
	RetentionBytes uint64
	// DedupWindow is how long a request id is remembered: a minute to 7 days, and an hour by default.
	DedupWindow time.Duration
}

// DeclareTopic creates a topic if it is missing. Any number of processes may call it at once.
//
// It never changes a topic that exists, and fails if that topic lacks the declared OrderedByKey or Priority.
func (c *Client) DeclareTopic(ctx context.Context, name string, options TopicOptions) error {
	request, err := options.request(name)
	if err != nil {
		return err
	}
	found, err := c.findTopic(ctx, request)
	if errors.Is(err, ErrUnknownTopic) {
		err = c.broker.callAny(ctx, pb.Admin_CreateTopic_FullMethodName, request, &pb.CreateTopicReply{})
		if !errors.Is(err, &Error{Name: "TOPIC_EXISTS"}) {
			return err
		}
		found, err = c.findTopic(ctx, request)
	}
	if err == nil && (options.OrderedByKey && !found.OrderedByKey || options.Priority && !found.Priority) {
		return fmt.Errorf("tallymq: the topic %q exists without the declared OrderedByKey or Priority, which cannot be "+
			"changed; use a new topic", name)
	}
	return err
}

// findTopic returns the fixed settings of a declared topic. It prefers the route, which any node gives to any user of
// the topic. But a route does not show priorities.
func (c *Client) findTopic(ctx context.Context, declared *pb.CreateTopicRequest) (TopicOptions, error) {
	if !declared.Settings.Priority {
		c.broker.topics.Delete(declared.Name)
		route, err := c.broker.topic(ctx, declared.Name)
		return TopicOptions{OrderedByKey: route.GetOrderedByKey()}, err
	}
	var reply pb.GetTopicReply
	err := c.broker.callAny(ctx, pb.Admin_GetTopic_FullMethodName, &pb.GetTopicRequest{Name: declared.Name}, &reply)
	return TopicOptions{Priority: reply.GetTopic().GetSettings().GetPriority()}, err
}

func (o TopicOptions) request(name string) (*pb.CreateTopicRequest, error) {
	switch {
	case !isName(name):
		return nil, fmt.Errorf("tallymq: the topic %q is not a legal name", name)
	case o.OrderedByKey && o.Priority:
		return nil, errors.New("tallymq: TopicOptions.Priority excludes OrderedByKey")
	case o.Queues < 0 || o.Queues > 1024:
		return nil, errors.New("tallymq: TopicOptions.Queues is 1 to 1,024")
	case o.Retention != 0 && o.Retention < time.Millisecond:
		return nil, errors.New("tallymq: TopicOptions.Retention is at least a millisecond")
	case o.DedupWindow != 0 && (o.DedupWindow < time.Minute || o.DedupWindow > 7*24*time.Hour):
		return nil, errors.New("tallymq: TopicOptions.DedupWindow is a minute to 7 days")
	}
	settings := &pb.TopicSettings{
		Priority: o.Priority, RetentionMs: uint64(o.Retention.Milliseconds()), RetentionBytes: o.RetentionBytes,
		DedupWindowMs: uint64(o.DedupWindow.Milliseconds()),
	}
	if o.OrderedByKey {
		settings.Order = pb.TopicOrder_TOPIC_ORDER_KEY
	}
	return &pb.CreateTopicRequest{Name: name, QueueCount: uint32(o.Queues), Spread: o.Spread, Settings: settings}, nil
}

package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

func TestTimedOutPublishStaysAheadOfItsKey(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{Timeout: 3 * patience})
		must(d.T, d.send(s, "a"))
		d.setPaused(true)
		want := []string{"a"}
		eventually(d.T, "a publish to time out", func() bool {
			ctx, cancel := context.WithTimeout(d.ctx, time.Second)
			defer cancel()
			_, err := s.client.Publish(ctx, d.message("k", "b"))
			if !errors.Is(err, tallymq.ErrUnavailable) {
				want = append(want, "b")
			}
			return errors.Is(err, tallymq.ErrOutcomeUnknown)
		})
		for count := 1; count <= 2; count++ {
			var err error
			eventually(d.T, "a transaction to be cancelled while it waits for its key", func() bool {
				ctx, cancel := context.WithCancel(d.ctx)
				defer cancel()
				err = s.transact(ctx, func(_ execer, out *tallymq.Out) error {
					for range count {
						out.Publish(d.message("k", "cancelled"))
					}
					time.AfterFunc(time.Second, cancel)
					return nil
				})
				return strings.Contains(fmt.Sprint(err), "an earlier message of the key")
			})
			wantError(d.T, err, context.Canceled)
			wantError(d.T, err, tallymq.ErrUnavailable)
		}
		d.setPaused(false)
		must(d.T, d.send(s, "c"))
		equal(d.T, d.delivered(s.client), append(want, "c"))
	})
}

func TestRequestIDStoresOneMessage(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{InjectTrace: func(_ context.Context, headers map[string]string) {
		headers["traceparent"] = time.Now().String()
	}})
	topic := w.name + "-requests"
	must(t, client.DeclareTopic(w.ctx, topic, tallymq.TopicOptions{Queues: 2, Spread: true}))
	publishAll := func() (ids []tallymq.ID) {
		for i, key := range []string{"", "", "", "", "a", "b", "c", "d"} {
			id, err := client.PublishOnce(w.ctx, fmt.Sprint(w.name, i), tallymq.Message{Topic: topic, Key: key, Body: []byte("body")})
			must(t, err)
			ids = append(ids, id)
		}
		return ids
	}
	first := publishAll()
	count := uint32(7)
	must(t, errorOf(w.admin.UpdateTopic(w.ctx, &pb.UpdateTopicRequest{Name: topic, QueueCount: &count})))
	equal(t, publishAll(), first)
	client = w.client(tallymq.Config{})
	equal(t, publishAll(), first)
	wantText(t, w.cli("message", "publish", topic, "body", "--request-id", w.name+"0"), first[0].String())
	wantError(t, errorOf(client.PublishOnce(w.ctx, w.name+"0", tallymq.Message{Topic: topic})), &tallymq.Error{Name: "REQUEST_ID_REUSED"})
	wantError(t, errorOf(client.PublishOnce(w.ctx, "", tallymq.Message{Topic: topic})), tallymq.ErrInvalidMessage)
}

func TestDeclaredTopicIsCreatedButNeverChanged(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	topic := w.name + "-declared"
	var results list[error]
	for i := range 3 {
		go func() {
			results.add(client.DeclareTopic(w.ctx, topic, tallymq.TopicOptions{Priority: true, Queues: i, Retention: time.Hour}))
		}()
	}
	must(t, errors.Join(results.waitFor(t, 3)...))
	must(t, client.DeclareTopic(w.ctx, topic, tallymq.TopicOptions{Retention: time.Minute}))
	reply, err := w.admin.GetTopic(w.ctx, &pb.GetTopicRequest{Name: topic})
	must(t, err)
	equal(t, reply.Topic.Settings.RetentionMs, 3_600_000)
	wantText(t, client.DeclareTopic(w.ctx, topic, tallymq.TopicOptions{OrderedByKey: true}), "exists without")
	wantText(t, client.DeclareTopic(w.ctx, w.name, tallymq.TopicOptions{Priority: true}), "exists without")
}

func TestRetryPolicyAndTimeoutOfConsume(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	options := tallymq.HandlerOptions{Timeout: time.Millisecond, Retry: tallymq.RetryPolicy{Attempts: 2, BackoffMax: time.Millisecond}}
	w.consume(client, options, func(ctx context.Context, _ *tallymq.Delivery) error { <-ctx.Done(); return nil })
	w.publish(client, "k", "")
	letter := w.deadLetters(1)[0]
	equal(t, letter.Attempts, 2)
	wantText(t, letter.Reason, "HandlerOptions.Timeout")
	options.Retry.Attempts = 5
	w.consume(client, options, ignore)
	w.waitForLog("the retry policy has changed")
	options.Retry.BackoffMin = time.Hour
	wantText(t, client.Consume(w.ctx, w.name, options, ignore), "BackoffMin <= BackoffMax")
}

func TestIDSurvivesJSONAndSQL(t *testing.T) {
	forDrivers(t, []string{"pq"}, func(d *database) {
		id := tallymq.ID{0: 0xab, 15: 1}
		readsBack := func(read func(...any) error) {
			d.Helper()
			var got tallymq.ID
			must(d.T, read(&got))
			equal(d.T, got, id)
		}
		encoded, err := json.Marshal(id)
		must(d.T, err)
		readsBack(func(targets ...any) error { return json.Unmarshal(encoded, targets[0]) })
		encoded, err = json.Marshal([16]byte(id))
		must(d.T, err)
		readsBack(func(targets ...any) error { return json.Unmarshal(encoded, targets[0]) })
		must(d.T, json.Unmarshal([]byte("null"), new(tallymq.ID)))
		wantText(d.T, json.Unmarshal([]byte(`"ab"`), new(tallymq.ID)), "32 hexadecimal digits")
		pool := d.pool(1)
		for _, query := range []string{"SELECT $1::text", "SELECT $1::uuid", "SELECT $1::bytea"} {
			readsBack(d.direct.QueryRow(query, id.String()).Scan)
			readsBack(pool.QueryRow(d.ctx, query, id).Scan)
		}
	})
}

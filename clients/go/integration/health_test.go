package integration

import (
	"context"
	"testing"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

func TestPublishWaitsForDeclaration(t *testing.T) {
	w := newWorld(t)
	topic := w.name + "-new"
	client := w.client(tallymq.Config{Topics: map[string]tallymq.TopicOptions{topic: {}}})
	must(t, errorOf(client.Publish(w.ctx, tallymq.Message{Topic: topic})))
	equal(t, client.Health().Problems, nil)
}

func TestFailedDeclarationFailsCallsAndHealth(t *testing.T) {
	w := newWorld(t)
	topic := w.name + "-unordered"
	var unordered pb.TopicOrder
	w.createTopic(topic, unordered)
	client := w.client(tallymq.Config{Topics: map[string]tallymq.TopicOptions{topic: {OrderedByKey: true}}})
	wantText(t, errorOf(client.Publish(w.ctx, tallymq.Message{Topic: topic, Key: "k"})), "OrderedByKey")
	wantText(t, client.Consume(w.ctx, topic, tallymq.HandlerOptions{}, ignore), "OrderedByKey")
	equal(t, client.Health().Live, false)
}

func TestHealthFollowsRun(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		s.handle(tallymq.HandlerOptions{}, func(context.Context, execer, *tallymq.Delivery, *tallymq.Out) error { return nil })
		wantText(d.T, s.client.Health().Problems, "Store.Run is not running")

		stop := d.start(s.run)
		eventually(d.T, "readiness", func() bool { return s.client.Health().Ready })
		stop()
		equal(d.T, s.client.Health().Ready, false)
		equal(d.T, s.client.Health().Live, true)

		d.exec("DROP TABLE tallymq_inbox")
		wantText(d.T, s.run(d.ctx), "a table is missing")
		equal(d.T, s.client.Health().Live, false)
	})
}

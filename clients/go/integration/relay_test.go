package integration

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"tallymq.example/tallymq"
)

// The conformance suite has the scenarios with a running relay.

func TestRelayModeInsertsRowsInOrderWithoutBroker(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		unreachable := newProxy(d.T, d.nodes[0])
		unreachable.isDown.Store(true)
		s := d.store(2, tallymq.Config{Nodes: []string{unreachable.address}, Relay: true})
		var keys []string
		must(d.T, s.transact(d.ctx, func(_ execer, out *tallymq.Out) error {
			// They exceed both the rows and the bytes of one statement.
			for i := range 130 {
				keys = append(keys, fmt.Sprint(i))
				_ = out.Publish(d.message(keys[i], "a"))
			}
			keys = append(keys, "large")
			return out.Publish(d.message("large", strings.Repeat("a", 1<<20)))
		}))
		equal(d.T, d.column("SELECT message_key FROM tallymq_outbox ORDER BY row_id"), keys)
	})
}

func TestRelayModeWritesHandlersMessage(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(2, tallymq.Config{Relay: true})
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, _ execer, _ *tallymq.Delivery, out *tallymq.Out) error {
			return out.Publish(tallymq.Message{Topic: "receipts"})
		})
		d.start(s.run)
		d.publish(s.client, "k", "a")
		d.waitUntilDrained()
		equal(d.T, d.column("SELECT topic FROM tallymq_outbox"), []string{"receipts"})
	})
}

func TestRelayModeRefusesMissingKeyBeforeCommit(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		topics := map[string]tallymq.TopicOptions{d.name: {OrderedByKey: true}}
		s := d.store(2, tallymq.Config{Relay: true, Topics: topics})
		err := s.transact(d.ctx, func(exec execer, out *tallymq.Out) error {
			_ = out.Publish(d.message("", "a"))
			return exec(insert("a"))
		})
		wantError(d.T, err, tallymq.ErrInvalidMessage)
		equal(d.T, d.effects(), nil)
	})
}

func TestRelayModeLogsRelaysCommand(t *testing.T) {
	urls := map[string]string{"sqlite": "sqlite:////", "pgx": "postgresql://bank@127.0.0.1:", "mysql": "mysql://root@"}
	forDrivers(t, []string{"sqlite", "pgx", "mysql"}, func(d *database) {
		d.store(2, tallymq.Config{Relay: true})
		d.waitForLog("tallymq relay '" + urls[d.driver])
		d.waitForLog("' --group " + d.name + " --server " + d.nodes[0])
	})
}

package integration

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

// hold runs a statement in a transaction that stays open, as that of a lost worker does.
func (d *database) hold(statement string, args ...any) *sql.Tx {
	d.Helper()
	tx, err := d.direct.Begin()
	must(d.T, err)
	d.Cleanup(func() { tx.Rollback() })
	must(d.T, errorOf(tx.Exec(fmt.Sprintf(statement, args...))))
	return tx
}

// patientStore returns a store with one connection, on which only the library's bound can end a wait in time.
func (d *database) patientStore() *store {
	if d.driver == "mysql" {
		d.source += "?innodb_lock_wait_timeout=4700"
	}
	return d.store(1, tallymq.Config{})
}

// waitForDelivery waits until the broker has handed out so many of the topic's messages.
func (d *database) waitForDelivery(count uint64) {
	eventually(d.T, "the deliveries", func() bool {
		reply, _ := d.admin.GetGroup(d.ctx, &pb.GetGroupRequest{Name: d.name})
		var delivered uint64
		for _, queue := range reply.GetGroup().GetQueues() {
			delivered += queue.NextOffset
		}
		return delivered == count
	})
}

// passBlocked shows that the only worker gets past the message that it has been given last.
func (d *database) passBlocked(s *store, delivered uint64, calls *list[string]) {
	d.waitForDelivery(delivered)
	earlier := len(calls.all())
	d.publish(s.client, "other", fmt.Sprint("free", delivered)) // This key has another queue than "k".
	equal(d.T, calls.waitFor(d.T, earlier+1)[earlier], fmt.Sprint("free", delivered))
}

func TestBlockedKeyKeepsItsAttemptAndItsOrder(t *testing.T) {
	forDrivers(t, []string{"pgx", "pq", "pgdriver", "mysql"}, func(d *database) {
		s := d.patientStore()
		lost := d.hold("INSERT INTO tallymq_turn VALUES ('%s', '%[1]s', '%016x', 0, 1, 1)", d.name, xxhash.Sum64String("k"))
		var calls list[string]
		var attempts list[int]
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, m *tallymq.Delivery, _ *tallymq.Out) error {
			attempts.add(m.Attempt)
			calls.add(string(m.Body))
			if d.driver != "mysql" {
				return nil
			}
			return exec(fmt.Sprintf("INSERT INTO effect VALUES ('%s', @@innodb_lock_wait_timeout)", m.Body))
		})
		d.start(s.run)
		d.publish(s.client, "k", "first")
		d.passBlocked(s, 1, &calls)
		d.publish(s.client, "k", "second")
		must(d.T, lost.Rollback())
		equal(d.T, calls.waitFor(d.T, 3)[1:], []string{"first", "second"})
		equal(d.T, attempts.all(), []int{1, 1, 1})
		if d.driver == "mysql" {
			equal(d.T, d.column("SELECT DISTINCT n FROM effect"), []string{"4700"})
		}
	})
}

func TestBlockedWatermarkStopsNoOtherQueueAtSerializable(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		lost := d.hold("INSERT INTO tallymq_turn VALUES ('%s', '%[1]s', 'queue %d', %[2]d, 0, 1)", d.name, xxhash.Sum64String("k")%4)
		calls := d.recordCalls(s, tallymq.HandlerOptions{Isolation: sql.LevelSerializable})
		d.publish(s.client, "k", "blocked")
		d.passBlocked(s, 1, calls)
		must(d.T, lost.Rollback())
		equal(d.T, calls.waitFor(d.T, 2)[1], "blocked")
	})
}

func TestBlockedBarrierStopsNoOtherKey(t *testing.T) {
	forDrivers(t, []string{"pgx", "mysql"}, func(d *database) {
		s := d.startParticipant(d.patientStore(), tallymq.HandlerOptions{})
		step := stepID(time.Now(), 1)
		for i, phase := range []struct{ name, statement, state string }{
			{"action", "INSERT INTO tallymq_barrier (step_id, consumer_group, topic, state) VALUES ('%s', '', '', 'done')", "done"},
			{"confirmation", "UPDATE tallymq_barrier SET state = 'compensated' WHERE step_id = '%s'", "confirmed"},
		} {
			lost := d.hold(phase.statement, step)
			must(d.T, errorOf(s.store.client.Publish(d.ctx, s.command(step, phase.name, phase.name))))
			d.passBlocked(s.store, uint64(2*i+1), &s.calls)
			must(d.T, lost.Rollback())
			wantText(d.T, string(s.replies.waitFor(d.T, i+1)[i].Body), `"`+phase.state+`"`)
		}
	})
}

func TestHandlersOwnLockTimeoutUsesAnAttempt(t *testing.T) {
	forDrivers(t, []string{"pgx", "mysql"}, func(d *database) {
		d.exec("%s", insert("locked"))
		d.hold("UPDATE effect SET n = 1")
		s := d.store(1, tallymq.Config{})
		s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, _ *tallymq.Delivery, _ *tallymq.Out) error {
			return exec("SELECT n FROM effect FOR UPDATE NOWAIT")
		})
		d.start(s.run)
		d.publish(s.client, "k", "")
		equal(d.T, d.deadLetters(1)[0].Attempts, 3)
	})
}

package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

// orphan stores a half message as a process that then dies would, and returns its id.
func (w *world) orphan(record *pb.Record) tallymq.ID {
	w.Helper()
	record.Key = fmt.Append(nil, rand.Uint64())
	instance := rand.Uint64() | 1
	_, err := pb.NewMessagingClient(w.conn).Prepare(w.ctx, &pb.PrepareRequest{
		Identity: &pb.FrameIdentity{Instance: instance}, ProducerGroup: w.name,
		Batches: []*pb.Batch{{
			Header: &pb.BatchHeader{
				Topic: w.name, Queue: uint32(xxhash.Sum64(record.Key) % 4), QueueCount: 4,
				RecordLengths: []uint32{uint32(proto.Size(record))},
			},
			Records: &pb.RecordBatch{Records: []*pb.Record{record}},
		}},
	})
	must(w.T, err)
	var id tallymq.ID
	for i := range 8 {
		id[i] = byte(instance >> (56 - 8*i))
	}
	return id
}

const (
	committed  = pb.TransactionState_TRANSACTION_STATE_COMMITTED
	rolledBack = pb.TransactionState_TRANSACTION_STATE_ROLLED_BACK
	inDoubt    = pb.TransactionState_TRANSACTION_STATE_IN_DOUBT
)

// outcome waits until a transaction is decided, or has been left in doubt by a check.
func (w *world) outcome(id tallymq.ID, want pb.TransactionState) {
	w.Helper()
	var found *pb.Transaction
	eventually(w.T, "a check", func() bool {
		reply, _ := w.admin.GetTransaction(w.ctx, &pb.GetTransactionRequest{TransactionId: id[:]})
		found = reply.GetTransaction()
		return found != nil && (found.State != inDoubt || want == inDoubt && found.Checks >= 2)
	})
	equal(w.T, found.State, want)
}

// stamp returns the hashes by which a store's half messages name their database.
func (d *database) stamp(s *store) (database, server uint64) {
	must(d.T, d.send(s, "stamped"))
	var record *pb.Record
	eventually(d.T, "the stamped message", func() bool {
		queue := uint32(xxhash.Sum64String("k") % 4)
		reply, _ := d.admin.Browse(d.ctx, &pb.BrowseRequest{Topic: d.name, Queue: queue, FromEnd: 1})
		for _, delivery := range reply.GetDeliveries() {
			record = delivery.Records.Records[0]
		}
		return record.GetDatabase() != 0
	})
	return record.Database, record.DatabaseServer
}

func TestChecksDecideOnlyWhatTheDatabaseProves(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		sender := d.store(1, tallymq.Config{})
		own, server := d.stamp(sender)
		must(d.T, sender.client.Close(d.ctx))
		now := time.Now().UnixMilli()
		const predecessor, beside, adopted = 5, 6, 7
		d.exec("DELETE FROM tallymq_relay")
		d.exec("INSERT INTO tallymq_relay VALUES ('server %016x %016x', 'server', 1, %d)", own, predecessor, now)
		d.exec("INSERT INTO tallymq_relay VALUES ('server %016x %016x', 'server', 1, %d)", own, beside, now+3_600_000)
		d.exec("INSERT INTO tallymq_relay VALUES ('adopted %016x%016x', 'adopted', 1, %d)", adopted, adopted, now+3_600_000)
		afterFailover := rolledBack
		if d.driver == "sqlite" {
			afterFailover = inDoubt
		}
		ofTwin := inDoubt
		if d.driver != "sqlite" && d.driver != "mysql" {
			ofTwin = rolledBack // PostgreSQL has no instances.
		}
		xact := []*pb.Header{{Name: "tallymq-pg-xact", Value: []byte("1/1/1/1")}}
		cases := []struct {
			name      string
			record    *pb.Record
			hasMarker bool
			want      pb.TransactionState
		}{
			{"committed here", &pb.Record{Database: own, DatabaseServer: server}, true, committed},
			{"aborted here", &pb.Record{Database: own, DatabaseServer: server}, false, rolledBack},
			{"names no database", &pb.Record{}, false, inDoubt},
			{"names no database, but has a marker", &pb.Record{}, true, committed},
			{"a marker counts in any database", &pb.Record{Database: 9, DatabaseServer: 9}, true, committed},
			{"another database", &pb.Record{Database: 9, DatabaseServer: 9}, false, inDoubt},
			{"a copy without heartbeats", &pb.Record{Database: own, DatabaseServer: 9}, false, inDoubt},
			{"a copy beside its original", &pb.Record{Database: own, DatabaseServer: beside}, false, inDoubt},
			{"another instance", &pb.Record{Database: own, DatabaseServer: server, DatabaseInstance: 9}, false, ofTwin},
			{"the predecessor", &pb.Record{Database: own, DatabaseServer: predecessor}, false, afterFailover},
			{"adopted", &pb.Record{Database: adopted, DatabaseServer: adopted}, false, rolledBack},
			{"for a check function", &pb.Record{Database: 1}, false, inDoubt},
			{"for pg_xact_status", &pb.Record{Headers: xact}, false, inDoubt},
		}
		var ids []tallymq.ID
		for _, c := range cases {
			if ids = append(ids, d.orphan(c.record)); c.hasMarker {
				d.exec("INSERT INTO tallymq_txn VALUES ('%s', 1, %d)", ids[len(ids)-1], now)
			}
		}
		d.start(d.store(1, tallymq.Config{}).run)
		for i, c := range cases {
			d.Log(c.name)
			d.outcome(ids[i], c.want)
		}
		equal(d.T, d.column("SELECT state FROM tallymq_txn WHERE txn_id = '"+ids[1].String()+"'"), []string{"2"})
		d.waitForLog("tallymq transaction adopt 00000000000000090000000000000009")
	})
}

func TestCheckAfterFailback(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		sender := d.store(1, tallymq.Config{})
		own, _ := d.stamp(sender)
		must(d.T, sender.client.Close(d.ctx))
		// Another server was the primary from after this one's last heartbeat until the transaction.
		const interim = 5
		d.exec("UPDATE tallymq_relay SET token = 1, until_ms = 2")
		d.exec("INSERT INTO tallymq_relay VALUES ('server %016x %016x', 'server', 3, %d)", own, interim, time.Now().UnixMilli())
		id := d.orphan(&pb.Record{Database: own, DatabaseServer: interim})
		d.start(d.store(1, tallymq.Config{}).run)
		d.outcome(id, rolledBack)
	})
}

func TestCheckWaitsForOpenTransaction(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		sender := d.store(1, tallymq.Config{})
		own, server := d.stamp(sender)
		must(d.T, sender.client.Close(d.ctx))
		// Without a token, the checker gets no check before the marker is written.
		var isCutOff atomic.Bool
		isCutOff.Store(true)
		checker := d.store(1, tallymq.Config{Token: tokenUnless(&isCutOff)})
		must(d.T, checker.transact(d.ctx, func(execer, *tallymq.Out) error { return nil }))
		tx, err := d.direct.Begin()
		must(d.T, err)
		_, err = tx.Exec(insert("slow"))
		must(d.T, err)
		id := d.orphan(&pb.Record{Database: own, DatabaseServer: server})
		_, err = tx.Exec("INSERT INTO tallymq_txn VALUES ('" + id.String() + "', 1, 1)")
		must(d.T, err)
		isCutOff.Store(false)
		if d.driver != "sqlite" { // There the check waits for the write lock, and is not repeated.
			d.outcome(id, inDoubt)
		}
		must(d.T, tx.Commit())
		d.outcome(id, committed)
	})
}

func TestOldFencesAndConfirmedMarkersAreSwept(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pgx", "mysql"}, func(d *database) {
		sender := d.store(1, tallymq.Config{})
		var sent *tallymq.Out
		must(d.T, sender.transact(d.ctx, func(_ execer, out *tallymq.Out) error { sent = out; return out.Publish(d.message("k", "a")) }))
		must(d.T, sender.client.Close(d.ctx))
		recently := time.Now().Add(-time.Hour).UnixMilli()
		d.exec("INSERT INTO tallymq_txn VALUES ('%032d', 2, 1), ('%032d', 2, %d), ('%s', 1, %[3]d)", 1, 2, recently, sent.IDs()[0])
		d.start(d.store(1, tallymq.Config{}).run)
		eventually(d.T, "the sweep", func() bool { return len(d.column("SELECT txn_id FROM tallymq_txn")) == 1 })
		equal(d.T, d.column("SELECT txn_id FROM tallymq_txn"), []string{fmt.Sprintf("%032d", 2)})
	})
}

func TestPrepareAndCheckFunction(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{Check: func(_ context.Context, m *tallymq.HalfMessage) (tallymq.Decision, error) {
		if string(m.Body) == "checked" && m.Checks == 1 {
			panic("a bug")
		}
		return map[string]tallymq.Decision{"checked": tallymq.Commit, "held": tallymq.Rollback}[string(m.Body)], nil
	}})
	halves := map[string]*tallymq.Half{}
	for _, body := range []string{"held", "discarded", "checked"} {
		half, err := client.Prepare(w.ctx, w.message("k", body))
		must(t, err)
		halves[body] = half
	}
	halves["checked"].Abandon()
	must(t, halves["discarded"].Rollback(w.ctx))
	wantError(t, halves["discarded"].Commit(w.ctx), tallymq.ErrAlreadyRolledBack)
	w.outcome(halves["held"].ID(), inDoubt)
	must(t, halves["held"].Commit(w.ctx))
	must(t, halves["held"].Commit(w.ctx))
	wantError(t, halves["held"].Rollback(w.ctx), tallymq.ErrAlreadyCommitted)
	equal(t, w.delivered(client), []string{"held", "checked"})
}

func TestSuccessorAnswersChecksWithoutSending(t *testing.T) {
	w := newWorld(t)
	answering := func(decision tallymq.Decision) *tallymq.Client {
		return w.client(tallymq.Config{Check: func(context.Context, *tallymq.HalfMessage) (tallymq.Decision, error) {
			return decision, nil
		}})
	}
	predecessor := answering(tallymq.Undecided)
	must(t, errorOf(predecessor.Prepare(w.ctx, w.message("k", "left"))))
	w.waitForLog("call Client.AnswerChecks")
	must(t, predecessor.Close(w.ctx))
	wantError(t, predecessor.AnswerChecks(), tallymq.ErrClosed)
	wantText(t, w.client(tallymq.Config{}).AnswerChecks(), "needs Config.Service and Config.Check")

	successor := answering(tallymq.Commit)
	must(t, successor.AnswerChecks())
	equal(t, w.delivered(successor), []string{"left"})
	equal(t, w.countLogs("call Client.AnswerChecks"), 1)
}

func TestIdleClientWithCheckFunctionWarns(t *testing.T) {
	w := newWorld(t)
	w.client(tallymq.Config{Check: undecided})
	w.waitForLog("call Client.AnswerChecks")
}

// TestAloneReadOnlyServer changes a setting of the whole server.
func TestAloneReadOnlyServer(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		own, server := d.stamp(s)
		d.exec("SET GLOBAL read_only = ON")
		defer d.exec("SET GLOBAL read_only = OFF")
		id := d.orphan(&pb.Record{Database: own, DatabaseServer: server})
		d.outcome(id, inDoubt)
		d.waitForLog("read_only")
		d.exec("SET GLOBAL read_only = OFF")
		d.outcome(id, rolledBack)
	})
}

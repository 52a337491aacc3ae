package integration

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

const renameError = "would repeat or skip some"

func (d *database) newName() string { return d.name + "-renamed" }

// withOldRows returns a store under the new name, on a pool of one. The old name's group has applied a message.
func (d *database) withOldRows(config tallymq.Config) *store {
	config.Service = d.newName()
	s := d.store(1, config)
	d.addInboxRow(d.name, d.name)
	d.publish(s.client, "k", "old")
	return s
}

func (d *database) addInboxRow(group, topic string) {
	d.exec("INSERT INTO tallymq_inbox VALUES ('%s', '%032d', '%s', 0, 0, 1)", group, 1, topic)
}

// collect registers a handler, and returns the bodies that it gets.
func collect(s *store, options tallymq.HandlerOptions) *list[string] {
	var bodies list[string]
	s.handle(options, func(_ context.Context, _ execer, m *tallymq.Delivery, _ *tallymq.Out) error {
		bodies.add(string(m.Body))
		return nil
	})
	return &bodies
}

// failGroupQuestionUntil returns a Config.Token with which only the questions about groups fail.
func failGroupQuestionUntil(mayAsk *atomic.Bool) func(context.Context) (string, error) {
	return func(context.Context) (string, error) {
		if !mayAsk.Load() && bytes.Contains(debug.Stack(), []byte("askBroker")) {
			return "", errExpected
		}
		return "", nil
	}
}

func (d *database) waitForProblem(s *store, text string) {
	d.Helper()
	eventually(d.T, "the problem "+text, func() bool { return strings.Contains(fmt.Sprint(s.client.Health().Problems), text) })
}

func TestRenamedServiceIsRefusedAndLeavesNoGroup(t *testing.T) {
	forDrivers(t, allDrivers, func(d *database) {
		s := d.withOldRows(tallymq.Config{})
		collect(s, tallymq.HandlerOptions{Retry: tallymq.RetryPolicy{Attempts: 2}, KeepInbox: time.Hour, SagaParticipant: true})

		err := s.run(d.ctx)
		wantText(d.T, err, fmt.Sprintf("If the service was renamed, set HandlerOptions.Group to %q", d.name))
		wantText(d.T, err, fmt.Sprintf("If it does other work, set HandlerOptions.Group to %q", d.newName()))
		wantText(d.T, s.client.Health().Problems, renameError)
		equal(d.T, s.client.Health().Ready, false)
		equal(d.T, s.client.Health().Live, true)
		_, err = d.admin.GetGroup(d.ctx, &pb.GetGroupRequest{Name: d.newName()})
		equal(d.T, status.Code(err), codes.NotFound)
	})
}

// A readiness probe must not let a deployment go on that is about to be refused, or has been.
func TestRefusedServiceIsNeverReady(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.withOldRows(tallymq.Config{})
		collect(s, tallymq.HandlerOptions{})
		for range 10 {
			returned := make(chan error, 1)
			go func() { returned <- s.run(d.ctx) }()
			for len(returned) == 0 {
				equal(d.T, s.client.Health().Ready, false)
				runtime.Gosched()
			}
			wantText(d.T, <-returned, renameError)
		}
	})
}

func TestStoreIsNotReadyWhileOtherHandlersFinishAfterRefusal(t *testing.T) {
	d := newDatabase(newWorld(t), "pgx")
	d.withOldRows(tallymq.Config{})
	var isHandling atomic.Bool
	token := failGroupQuestionUntil(&isHandling) // The refusal waits for the other handler.
	s := d.store(4, tallymq.Config{Service: d.newName(), Token: token})
	collect(s, tallymq.HandlerOptions{})
	finish := make(chan struct{})
	s.handle(tallymq.HandlerOptions{Group: d.name + "-audit"}, func(context.Context, execer, *tallymq.Delivery, *tallymq.Out) error {
		isHandling.Store(true)
		<-finish
		return nil
	})
	returned := make(chan error, 1)
	go func() { returned <- s.run(d.ctx) }()
	eventually(t, "the end of the refused consumer", func() bool {
		problems := fmt.Sprint(s.client.Health().Problems)
		return strings.Contains(problems, renameError) && !strings.Contains(problems, "waits for")
	})

	health := s.client.Health()
	close(finish)
	wantText(t, <-returned, renameError)
	equal(t, health.Ready, false)
}

func TestRenameCheckIgnoresOtherTopicsOwnGroupsAndRowsOfNoGroup(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.withOldRows(tallymq.Config{})
		d.addInboxRow("stranger", "another-topic")
		d.addInboxRow("", d.name)
		collect(s, tallymq.HandlerOptions{Group: d.name})
		bodies := collect(s, tallymq.HandlerOptions{})
		d.start(s.run)
		bodies.waitFor(d.T, 1)
		equal(d.T, d.countLogs(renameError), 0)
	})
}

func TestRenameCheckPassesGroupWithRowsOfItsOwn(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.withOldRows(tallymq.Config{})
		d.addInboxRow(d.newName(), d.name)
		bodies := collect(s, tallymq.HandlerOptions{})
		d.start(s.run)
		bodies.waitFor(d.T, 1)
		equal(d.T, d.countLogs(renameError), 0)
	})
}

func TestRenameCheckNamesMissingGrant(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		d.withOldRows(tallymq.Config{})
		d.exec("CREATE ROLE %s LOGIN", d.name)
		d.exec("GRANT USAGE ON SCHEMA %s TO %s", d.column("SELECT current_schema()")[0], d.name)
		d.exec("GRANT ALL ON tallymq_txn, tallymq_turn, tallymq_relay, tallymq_pruned TO %s", d.name)
		d.exec("GRANT INSERT, SELECT (consumer_group, message_id) ON tallymq_inbox TO %s", d.name)
		d.source = strings.Replace(d.source, "bank@", d.name+"@", 1)
		s := d.store(1, tallymq.Config{Service: d.newName()})
		collect(s, tallymq.HandlerOptions{})
		wantText(d.T, s.run(d.ctx), "grant SELECT")
	})
}

func TestRenameCheckIsRepeatedAfterLostConnection(t *testing.T) {
	forDrivers(t, []string{"pgx", "mysql"}, func(d *database) {
		s := d.withOldRows(tallymq.Config{})
		collect(s, tallymq.HandlerOptions{})
		scan := "select consumer_group from tallymq_inbox"
		d.proxy.trigger.Store(&scan)
		wantText(d.T, s.run(d.ctx), renameError)
		equal(d.T, d.proxy.trigger.Load(), nil)
	})
}

func TestRenameCheckWaitsForBrokerAndThenForDatabase(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		d.withOldRows(tallymq.Config{})
		broker := newProxy(d.T, d.nodes[0])
		broker.isDown.Store(true)
		s := d.store(1, tallymq.Config{Nodes: []string{broker.address}, Service: d.newName()})
		collect(s, tallymq.HandlerOptions{})
		returned := make(chan error, 1)
		go func() { returned <- s.run(d.ctx) }()
		d.waitForProblem(s, d.name+" waits for the broker")

		d.proxy.isDown.Store(true)
		d.proxy.cut()
		broker.isDown.Store(false)
		d.waitForProblem(s, d.name+" waits for the database before its first message")

		d.proxy.isDown.Store(false)
		wantText(d.T, <-returned, renameError)
	})
}

func TestRenameCheckWaitsForBrokersAnswer(t *testing.T) {
	d := newDatabase(newWorld(t), "sqlite")
	var mayAsk atomic.Bool
	s := d.withOldRows(tallymq.Config{Token: failGroupQuestionUntil(&mayAsk)})
	bodies := collect(s, tallymq.HandlerOptions{})
	returned := make(chan error, 1)
	go func() { returned <- s.run(d.ctx) }()
	d.waitForProblem(s, "waits for the broker to say whether it is new")
	mayAsk.Store(true)
	wantText(t, <-returned, renameError)
	equal(t, bodies.all(), nil)
}

// addLargeGroup gives a group more rows of another topic than the check reads. They sort before any real message id.
func (d *database) addLargeGroup(group string) {
	rows := make([]string, 1_001)
	for i := range rows {
		rows[i] = fmt.Sprintf("('%s', '%032d', 'another-topic', 0, 0, 1)", group, i)
	}
	d.exec("INSERT INTO tallymq_inbox VALUES %s", strings.Join(rows, ", "))
}

func TestRenameCheckFindsTopicBehindFirstRowsOfLargeGroup(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pgx", "mysql"}, func(d *database) {
		s := d.store(1, tallymq.Config{Service: d.newName()})
		collect(s, tallymq.HandlerOptions{})
		d.addLargeGroup("a-stranger")
		d.addLargeGroup(d.name)
		id := d.publish(s.client, "k", "old")
		d.exec("INSERT INTO tallymq_inbox VALUES ('%s', '%s', '%[1]s', 0, 0, 1)", d.name, id)
		wantText(d.T, s.run(d.ctx), fmt.Sprintf("as group %q", d.name))

		d.exec("DELETE FROM tallymq_inbox WHERE message_id = '%s'", id)
		d.exec("INSERT INTO tallymq_turn VALUES ('%s', '%[1]s', 'a key', 0, 1, 1)", d.name)
		wantText(d.T, s.run(d.ctx), fmt.Sprintf("as group %q", d.name))

		d.exec("DELETE FROM tallymq_turn")
		d.exec("INSERT INTO tallymq_pruned VALUES ('%s', '%[1]s', 0, 1, 1)", d.name)
		wantText(d.T, s.run(d.ctx), fmt.Sprintf("as group %q", d.name))
	})
}

func TestRenameCheckFindsLargeGroupWithoutRowsOfOldestMessages(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		old := d.store(1, tallymq.Config{})
		bodies := collect(old, tallymq.HandlerOptions{})
		d.publish(old.client, "k", "old")
		stop := d.start(old.run)
		bodies.waitFor(d.T, 1)
		stop()
		d.exec("DELETE FROM tallymq_inbox")
		d.exec("DELETE FROM tallymq_turn")
		d.addLargeGroup(d.name)

		s := d.store(1, tallymq.Config{Service: d.newName()})
		collect(s, tallymq.HandlerOptions{})
		ctx, cancel := context.WithTimeout(d.ctx, patience)
		defer cancel()
		wantText(d.T, s.run(ctx), fmt.Sprintf("as group %q", d.name))
	})
}

func TestRenameCheckWaitsForBrokersAnswerAboutLargeGroup(t *testing.T) {
	d := newDatabase(newWorld(t), "sqlite")
	var mayAsk atomic.Bool
	s := d.store(1, tallymq.Config{Token: failGroupQuestionUntil(&mayAsk)})
	bodies := collect(s, tallymq.HandlerOptions{})
	d.addLargeGroup("a-stranger")
	d.publish(s.client, "k", "new")
	d.start(s.run)
	d.waitForLog("whether another group of this inbox consumes the topic")
	equal(t, bodies.all(), nil)
	mayAsk.Store(true)
	equal(t, bodies.waitFor(t, 1), []string{"new"})
}

func TestNewHandlerStartsBesideLargeGroupOfAnotherTopic(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		bodies := collect(s, tallymq.HandlerOptions{})
		d.addLargeGroup("a-stranger")
		d.publish(s.client, "k", "new")
		d.start(s.run)
		equal(d.T, bodies.waitFor(d.T, 1), []string{"new"})
	})
}

package integration

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"tallymq.example/tallymq"
)

// starter sends commands as a saga's coordinator does, also those that a coordinator sends only after a fault.
type starter struct {
	*database
	store   *store
	replies *list[*tallymq.Delivery]
	// calls has the bodies for which the participant's handler was called.
	calls list[string]
}

// startParticipant runs a participant that does what the body of a message says.
func (d *database) startParticipant(store *store, options tallymq.HandlerOptions) *starter {
	must(d.T, store.client.DeclareTopic(d.ctx, d.name+".replies", tallymq.TopicOptions{Queues: 1}))
	s := &starter{database: d, store: store, replies: d.watch(store.client, d.name+".replies")}
	options.SagaParticipant = true
	store.handle(options, func(ctx context.Context, exec execer, m *tallymq.Delivery, out *tallymq.Out) error {
		s.calls.add(string(m.Body))
		err := apply(ctx, exec, m, out)
		switch string(m.Body) {
		case "decline":
			return tallymq.Decline("no")
		case "break":
			return exec(breakConnection)
		case "large":
			out.SetSagaResult(strings.Repeat("é", 171))
			return err
		}
		return errors.Join(err, out.SetSagaResult("<é>"))
	})
	d.start(store.run)
	return s
}

func stepID(started time.Time, number int) string {
	return fmt.Sprintf("%012x%032x00", started.UnixMilli(), number)
}

func (s *starter) command(step, phase, body string) tallymq.Message {
	message := s.message("k", body)
	message.Headers = map[string]string{}
	for name, value := range map[string]string{
		"group": s.name, "topic": s.name, "step": step, "phase": phase, "reply-to": s.name + ".replies",
		"name": "order", "id": "1", "results": "[]",
	} {
		message.Headers["tallymq-saga-"+name] = value
	}
	return message
}

// ask sends a command, and returns the body of its reply.
func (s *starter) ask(step, phase, body string) string {
	earlier := len(s.replies.all())
	must(s.T, errorOf(s.store.client.Publish(s.ctx, s.command(step, phase, body))))
	reply := s.replies.waitFor(s.T, earlier+1)[earlier]
	equal(s.T, reply.Key, step[12:44])
	return string(reply.Body)
}

func TestParticipantAnswersRepeatsAndFailures(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pq", "mysql"}, func(d *database) {
		s := d.startParticipant(d.store(1, tallymq.Config{}), tallymq.HandlerOptions{})
		step := stepID(time.Now(), 1)
		wantText(d.T, s.ask(step, "confirmation", "early"), `"failed","detail":"barrier missing`)
		wantText(d.T, s.ask(step, "action", "do"), `"done","detail":"<\u00e9>"`)
		wantText(d.T, s.ask(step, "action", "repeat"), `"done","detail":"<\u00e9>"`)
		wantText(d.T, s.ask(step, "compensation", "decline"), `"failed","detail":"no"`)
		wantText(d.T, s.ask(step, "compensation", "undo"), `"compensated","detail":null`)
		wantText(d.T, s.ask(step, "compensation", "repeat"), `"compensated"`)
		wantText(d.T, s.ask(stepID(time.Now(), 2), "action", "large"), `"declined","detail":"the handler's result has 1028 bytes`)
		equal(d.T, s.calls.all(), []string{"do", "decline", "undo", "large"})
		equal(d.T, d.effects(), []string{"do", "undo"})
		equal(d.T, len(d.deadLetters(3)), 3)
	})
}

func TestParticipantAnswersCommandThatBreaksEachConnection(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.startParticipant(d.store(1, tallymq.Config{}), tallymq.HandlerOptions{})
		wantText(d.T, s.ask(stepID(time.Now(), 1), "action", "break"), "has broken 7 times")
	})
}

func TestParticipantPrunesBarriersAndRefusesTheirCommands(t *testing.T) {
	forDrivers(t, []string{"pgx", "mysql"}, func(d *database) {
		store := d.store(2, tallymq.Config{})
		old := stepID(time.Now().Add(-time.Hour), 1)
		recent := stepID(time.Now().Add(time.Hour), 2)
		d.exec("INSERT INTO tallymq_barrier VALUES ('%s', '%[3]s', '%[3]s', 'done', NULL), ('%[2]s', '%[3]s', '%[3]s', 'done', NULL)",
			old, recent, d.name)
		s := d.startParticipant(store, tallymq.HandlerOptions{KeepInbox: time.Minute})
		want := fmt.Sprintf("[%s pruned-%.16x]", recent, sha256.Sum256([]byte(d.name)))
		eventually(d.T, "a pass to delete the old barrier", func() bool {
			return fmt.Sprint(d.column("SELECT step_id FROM tallymq_barrier ORDER BY step_id")) == want
		})
		wantText(d.T, s.ask(old, "action", "do"), `"failed","detail":"barrier pruned`)
		wantText(d.T, s.ask(old, "compensation", "undo"), `"failed","detail":"barrier pruned`)
		equal(d.T, s.calls.all(), nil)
	})
}

func TestLastAttemptOfParticipantNamesMissingTable(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		store := d.store(1, tallymq.Config{})
		d.exec("DROP TABLE tallymq_barrier")
		s := d.startParticipant(store, tallymq.HandlerOptions{})
		wantText(d.T, s.ask(stepID(time.Now(), 1), "action", "do"), `"failed","detail":"tallymq: a table is missing`)
	})
}

func TestParticipantAnswersOnlyItsOwnValidCommands(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := d.startParticipant(d.store(1, tallymq.Config{}), tallymq.HandlerOptions{})
		for _, header := range []string{"group", "topic", "reply-to", "step", "phase", "results"} {
			message := s.command(stepID(time.Now(), 1), "action", header)
			message.Headers["tallymq-saga-"+header] = "null"
			must(d.T, errorOf(s.store.client.Publish(d.ctx, message)))
		}
		d.publish(s.store.client, "k", "decline")
		equal(d.T, d.deadLetters(6)[5].Reason, "no")
		equal(d.T, d.effects(), []string{"topic"})
		equal(d.T, d.column("SELECT step_id FROM tallymq_barrier"), nil)
		wantText(d.T, s.store.client.Consume(d.ctx, d.name, tallymq.HandlerOptions{SagaParticipant: true}, ignore), "needs a database")
	})
}

func TestCommandNeverRunsHandlerThatCannotAnswerIt(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		s := &starter{database: d, store: d.store(1, tallymq.Config{})}
		client := s.store.client
		called := collect(s.store, tallymq.HandlerOptions{})
		observed := d.watch(client, d.name)
		d.start(s.store.run)

		own := s.command(stepID(time.Now(), 1), "action", "own")
		foreign := s.command(stepID(time.Now(), 2), "action", "foreign")
		foreign.Headers["tallymq-saga-group"] = "warehouse"
		copied := s.command(stepID(time.Now(), 3), "action", "copied")
		copied.Headers["tallymq-saga-topic"] = "another-topic"
		for _, message := range []tallymq.Message{own, foreign, copied} {
			must(d.T, errorOf(client.Publish(d.ctx, message)))
		}
		letters := d.deadLetters(2)
		wantText(d.T, letters[0].Reason, "set HandlerOptions.SagaParticipant")
		wantText(d.T, letters[1].Reason, fmt.Sprintf(`"warehouse" as its participant, so the handler of the group %q`, d.name))
		equal(d.T, called.waitFor(d.T, 1), []string{"copied"})
		equal(d.T, len(observed.waitFor(d.T, 3)), 3)
	})
}

package tallymq

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"

	"tallymq.example/tallymq/internal/tables"
)

var errUnanswered = errors.New("the handler finished a saga's command without a barrier row or a reply, so its work was " +
	"rolled back; set HandlerOptions.SagaParticipant")

// requireAnswer calls a handler that is no participant with a saga's command. It fails unless the handler follows the
// protocol by hand, because a timeout would not undo its work, and a retry of the saga would repeat it.
func (in *inbox[Tx]) requireAnswer(ctx context.Context, conn tables.Conn, m *Delivery, callHandler func() error) error {
	command, err := parseCommand(m.Headers)
	if err != nil {
		return callHandler() // No saga has sent it.
	}
	replies := &in.store.client.replies
	awaited := &awaitedReply{Step: command.step, Phase: command.Phase}
	replies.Store(awaited, false)
	defer replies.Delete(awaited)
	if err := callHandler(); err != nil {
		return err
	}
	if hasReplied, _ := replies.Load(awaited); hasReplied.(bool) {
		return nil
	}
	// The Bound would outlast this read, and apply to the handler's deferred triggers. A handler that has followed the
	// protocol holds the row itself.
	conn.Bound = tables.Bound{}
	barrier, _, err := conn.ReadBarrier(ctx, command.step)
	if err != nil {
		return barrierError(err)
	}
	// Any row is not enough: the participant of another phase may have written it.
	if barrier.State == stateAfter[command.Phase] || command.Phase == SagaAction && barrier.State == stepDeclined {
		return nil
	}
	return errUnanswered
}

// awaitedReply has the fields of a reply's body that name its command.
type awaitedReply struct {
	Step  string
	Phase SagaPhase
}

// awaitedReplies maps the *awaitedReply of each call of requireAnswer to whether the client has seen that reply. It
// belongs to the client, because a handler may reply outside its transaction, and with any context.
type awaitedReplies struct {
	sync.Map
}

// note looks at a message that the application publishes.
func (a *awaitedReplies) note(m *Message) {
	if !strings.HasSuffix(m.Topic, ".replies") {
		return
	}
	var reply awaitedReply
	if json.Unmarshal(m.Body, &reply) != nil {
		return
	}
	for awaited := range a.Range {
		if *awaited.(*awaitedReply) == reply {
			a.CompareAndSwap(awaited, false, true)
		}
	}
}

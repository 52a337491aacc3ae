package tallymq

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"tallymq.example/tallymq/internal/tables"
	"tallymq.example/tallymq/internal/tracing"
	pb "tallymq.example/tallymq/tallymqv1"
)

var (
	errOutClosed     = errors.New("tallymq: Out.Publish was called after its function had returned, so the message is not sent")
	errResultTooLate = errors.New("tallymq: Out.SetSagaResult was called after its handler had returned, so the saga gets no result")
	// The broker recognizes the first two words.
	errRepairHeld = errors.New("repair held: its messages may take effect twice. A redrive by its id or this " +
		"reason sends them. After a restore, `tallymq reconcile --repair --skip-held` applies it without them")
)

// Out collects the messages of one database transaction. They are delivered all or not at all.
//
// The zero value validates and collects messages, and never sends them. It is for unit tests; see package tallytest.
type Out struct {
	ctx    context.Context
	client *Client
	// cause is the delivery whose handler is publishing, or nil in Transact.
	cause      *Delivery
	savepoints *tables.Savepoints

	mu         sync.Mutex
	messages   []outgoing
	traces     []map[string]string // the trace headers of each message
	counts     map[[2]string]int   // the handler's messages so far, by topic and tag
	ids        []ID
	sagaResult string // as JSON
	rejection  error  // a verdict on the handler's message, which no savepoint undoes
	isClosed   bool
}

// Publish adds a message to the transaction. It sends nothing yet. An error also fails the transaction, so a caller
// may ignore it. To go on after an error, roll back to a savepoint that was set before it.
//
// Once the transaction's function has returned, Publish logs and returns an error.
func (o *Out) Publish(message Message) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.initialize()
	if o.isClosed {
		o.client.log.Error(errOutClosed.Error(), "topic", message.Topic)
		return errOutClosed
	}
	err := o.add(message)
	if len(o.messages) > o.savepoints.Position().Messages { // A repair may have skipped the message.
		o.savepoints.NoteMessage()
	}
	return err
}

// initialize makes the zero value usable. The caller holds o.mu.
func (o *Out) initialize() {
	if o.client == nil {
		o.client = &Client{config: Config{Tracer: tracing.Off}, log: slog.Default(), broker: &broker{started: time.UnixMilli(0)}}
		o.savepoints = &tables.Savepoints{}
	}
}

// fail records and returns an error after which the transaction must not commit, unless a savepoint undoes it.
func (o *Out) fail(err error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.initialize()
	return o.savepoints.NoteFailure(err)
}

// failIfOpen is fail for a goroutine that may have outlived the transaction's function. It then returns nil.
func (o *Out) failIfOpen(err error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.isClosed {
		return nil
	}
	return o.savepoints.NoteFailure(err)
}

// failure returns why the transaction must not commit, or nil. The caller holds o.mu.
func (o *Out) failure() error {
	o.initialize()
	return cmp.Or(o.rejection, o.savepoints.Failure())
}

// addReply adds a participant's reply. It follows the handler, so no savepoint can undo it.
func (o *Out) addReply(reply Message) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.add(reply)
}

// add validates and encodes a message. The caller holds o.mu.
func (o *Out) add(message Message) error {
	record, trace, err := o.client.createRecord(o.ctx, &message)
	if err != nil {
		return o.savepoints.NoteFailure(err)
	}
	if o.cause != nil && !o.identify(message.Topic, record, message.DeliverAt) && o.cause.repairMs != 0 {
		// The handler has run before, and no inbox would recognize this second copy.
		if !o.cause.skipHeld {
			o.rejection = Reject(errRepairHeld)
		}
		return o.rejection
	}
	if o.client.config.Relay {
		if err := o.client.readyForOutbox(&message, record); err != nil {
			return o.savepoints.NoteFailure(err)
		}
	}
	o.messages = append(o.messages, encode(&message, record))
	o.traces = append(o.traces, trace)
	return nil
}

// PublishJSON publishes the message that JSON returns. As with Publish, an error also fails the transaction.
func (o *Out) PublishJSON(topic, key string, value any) error {
	message, err := JSON(topic, key, value)
	if err != nil {
		return o.fail(err)
	}
	return o.Publish(message)
}

// SetSagaResult sets the result of a saga's action, which later steps and the starter get. It has at most 1 KiB as JSON,
// with characters beyond ASCII escaped. An error also rejects the message. Outside an action, the result is ignored.
func (o *Out) SetSagaResult(result any) error {
	if m := o.cause; m != nil && (m.participation == nil || m.participation.Phase != SagaAction) {
		return nil
	}
	encoded, err := encodeResult(result)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.isClosed {
		o.client.log.Error(errResultTooLate.Error())
		return errResultTooLate
	}
	if err != nil {
		o.rejection = Reject(err) // Another attempt would give the same result.
		return o.rejection
	}
	o.sagaResult = encoded
	return nil
}

// SagaResult returns what SetSagaResult has set, or nil.
func (o *Out) SagaResult() json.RawMessage {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.sagaResult == "" {
		return nil
	}
	return json.RawMessage(o.sagaResult)
}

// Messages returns copies of the messages so far, and the error of any message that was refused.
func (o *Out) Messages() ([]Message, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var messages []Message
	for _, encoded := range o.messages {
		var record pb.Record
		if err := proto.Unmarshal(encoded.record, &record); err != nil {
			return nil, err
		}
		message, err := o.client.messageOf(encoded.topic, &record)
		if err != nil {
			return nil, err
		}
		if encoded.deliveryTimeMs != 0 {
			message.DeliverAt = time.UnixMilli(encoded.deliveryTimeMs)
		}
		messages = append(messages, message)
	}
	return messages, o.failure()
}

// identify gives a handler's message an id that stays the same if the handler runs again, so that the next inbox
// skips the second copy. It reports false if the message has no space for that.
func (o *Out) identify(topic string, record *pb.Record, deliverAt time.Time) bool {
	if o.counts == nil {
		o.counts = map[[2]string]int{}
	}
	kind, headers := [2]string{topic, record.Tag}, record.Headers
	o.counts[kind]++
	id := newDerivedID(o.cause.group, o.cause.causeID, topic, record.Tag, o.counts[kind])
	addHeader(record, derivedHeader, derivedValue(id, topic, record))
	if o.cause.repairMs != 0 {
		addHeader(record, repairHeader, strconv.FormatInt(o.cause.repairMs, 10))
	} else if o.cause.rerunMs != 0 {
		// The first copy was delayed too.
		record.FirstCopyTimeMs = o.cause.rerunMs + max(deliverAt.UnixMilli()-record.BornTimeMs, 0)
	}
	// The spare space is what the Python SDK leaves, so that both give ids to the same messages.
	if !hasSpace(record, 1, 128) {
		record.Headers = headers
		record.FirstCopyTimeMs = 0
		return false
	}
	return true
}

// IDs returns the ids of the messages in the order of Publish, once Transact has returned nil or ErrOutcomeUnknown.
// With Config.Relay it returns none, because a message gets its id when the relay sends it.
func (o *Out) IDs() []ID {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.ids)
}

func (o *Out) setIDs(ids []ID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ids = ids
}

// close refuses further messages, and returns the error of any that was invalid.
func (o *Out) close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.isClosed = true
	return o.failure()
}

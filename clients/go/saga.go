package tallymq

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// The messages of a saga. See docs/guides/sagas.md.
const (
	sagaHeaderPrefix    = "tallymq-saga-"
	sagaResultBytesMax  = 1024
	sagaReasonLengthMax = 500
)

// The outcomes in a reply. All but the last are also the states of a barrier.
const (
	stepDone        = "done"
	stepDeclined    = "declined"
	stepCompensated = "compensated"
	stepConfirmed   = "confirmed"
	stepFailed      = "failed"
)

var (
	stateAfter = map[SagaPhase]string{SagaAction: stepDone, SagaCompensation: stepCompensated, SagaConfirmation: stepConfirmed}

	stepPattern = regexp.MustCompile(`^[0-9a-f]{46}$`)
	// The ending keeps a sender from making a participant publish to an ordinary topic.
	replyTopicPattern = regexp.MustCompile(`^([\w.-]+/)?[\w.-]+\.replies$`)

	errNoParticipant = errors.New("tallymq: a saga's command has reached a handler that is no participant, so the " +
		"handler was not called; set HandlerOptions.SagaParticipant")
	errMalformedCommand = errors.New("a header of the saga's command is missing or malformed")
)

// SagaPhase is what a saga asks of a step.
type SagaPhase string

// The phases of a step. Each has a topic of its own.
const (
	SagaAction       SagaPhase = "action"
	SagaCompensation SagaPhase = "compensation"
	SagaConfirmation SagaPhase = "confirmation"
)

// SagaCommand is what a saga asks of a participant. See HandlerOptions.SagaParticipant.
type SagaCommand struct {
	// Name is the saga's name, and ID the id that it was started with.
	Name, ID string
	// Phase says whether to do, undo or confirm the step.
	Phase SagaPhase
	// Results has what the actions have given to Out.SetSagaResult so far, one for each step.
	Results []json.RawMessage
}

// command is a saga's command, with what its reply needs.
type command struct {
	SagaCommand
	step, replyTopic string
	trace            map[string]string
}

// isCommand reports whether a saga asks this group to answer the message. A copy on another topic is no command.
func (m *Delivery) isCommand() bool {
	return m.Headers[sagaHeaderPrefix+"group"] == m.group && m.Headers[sagaHeaderPrefix+"topic"] == m.Topic
}

// refuseCommand returns an error for a saga's command that no participant has taken. The saga would get no reply for
// the handler's work, so no compensation would undo it, and a retry of the saga would repeat it.
func (m *Delivery) refuseCommand() error {
	named, hasGroup := m.Headers[sagaHeaderPrefix+"group"]
	switch {
	case !hasGroup || m.Headers[sagaHeaderPrefix+"topic"] != m.Topic:
		return nil
	case named == m.group:
		return errNoParticipant
	}
	return fmt.Errorf("tallymq: a saga's command names the group %q as its participant, so the handler of the group %q was "+
		"not called; give the step and the handler the same group, or observe the topic with Client.Consume", named, m.group)
}

func parseCommand(headers map[string]string) (command, error) {
	isComplete := true
	header := func(name string) string {
		value, found := headers[sagaHeaderPrefix+name]
		isComplete = isComplete && found && utf8.ValidString(value)
		return value
	}
	c := command{
		Name:       header("name"),
		ID:         header("id"),
		Phase:      SagaPhase(header("phase")),
		step:       header("step"),
		replyTopic: header("reply-to"),
		trace:      map[string]string{},
	}
	err := json.Unmarshal([]byte(header("results")), &c.Results)
	if err != nil || !isComplete || c.Results == nil || stateAfter[c.Phase] == "" ||
		!stepPattern.MatchString(c.step) || !replyTopicPattern.MatchString(c.replyTopic) {
		return command{}, errMalformedCommand
	}
	for _, name := range []string{"traceparent", "tracestate"} {
		if value, found := headers[name]; found {
			c.trace[name] = value
		}
	}
	return c, nil
}

// needsBarrier reports whether the saga knows that the step's action was done. A step's id ends in its position.
func (c command) needsBarrier() bool {
	position, _ := strconv.ParseUint(c.step[44:], 16, 8) // parseCommand has checked the digits.
	hasResult := int(position) < len(c.Results)
	return c.Phase == SagaConfirmation || c.Phase == SagaCompensation && hasResult
}

// reply returns the message to the saga's starter. The detail is JSON, or empty.
func (c command) reply(outcome, detail string) Message {
	headers := map[string]string{contentTypeHeader: "application/json"}
	maps.Copy(headers, c.trace)
	body := fmt.Appendf(nil, `{"step":"%s","phase":"%s","outcome":%s,"detail":%s}`, c.step, c.Phase, quote(outcome), cmp.Or(detail, "null"))
	// This key puts the replies of a saga into the queue of its timers.
	sagaKey := c.step[12:44]
	return Message{Topic: c.replyTopic, Key: sagaKey, Body: body, Headers: headers}
}

// reasonOf returns the detail of a reply about a failure.
func reasonOf(failure error) string {
	return quote(fmt.Sprintf("%.*s", sagaReasonLengthMax, failure.Error()))
}

// encodeResult returns compact JSON in ASCII, which every database can hold, and in which the starter counts the size.
func encodeResult(result any) (string, error) {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(result); err != nil {
		return "", fmt.Errorf("the handler's result cannot be sent to its saga: %w", err)
	}
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(strings.TrimSpace(text.String()))) {
		if unit > '~' {
			encoded = fmt.Appendf(encoded, `\u%04x`, unit)
		} else {
			encoded = append(encoded, byte(unit))
		}
	}
	if len(encoded) > sagaResultBytesMax {
		return "", fmt.Errorf("the handler's result has %d bytes of JSON; at most 1,024 are allowed", len(encoded))
	}
	return string(encoded), nil
}

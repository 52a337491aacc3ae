package tallymq

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

// Errors to test for with errors.Is. Unless an error is ErrOutcomeUnknown, the call certainly had no effect.
var (
	// ErrOutcomeUnknown means that the call may have taken effect. After Transact, the messages are sent if and only
	// if the database transaction has committed, so look into the database before you repeat the work.
	ErrOutcomeUnknown = errors.New("tallymq: the outcome is unknown")
	// ErrUnavailable means that the broker did not take the request in time. The call can be repeated. If the
	// caller's context has ended the wait, the error matches the context's error too.
	ErrUnavailable = errors.New("tallymq: the cluster is unavailable") // Alerts match this text.
	// ErrClosed means that the client has been closed.
	ErrClosed = errors.New("tallymq: the client is closed")
	// ErrInvalidMessage means that a message exceeds a limit or has an illegal field.
	ErrInvalidMessage = errors.New("tallymq: invalid message")
	// ErrTxControl means that a function tried to commit or roll back the transaction that a store gave to it.
	ErrTxControl = tables.ErrControl
	// ErrTxEnded means that a transaction had failed or ended before its function returned. If it was committed unseen,
	// as by a stored procedure, the work until then stays committed without its messages.
	ErrTxEnded = tables.ErrEnded
	// ErrTxUndone means that a function rolled back a savepoint inside which it had published a message, or ran a
	// statement of MySQL that can hide such a rollback.
	ErrTxUndone = tables.ErrUndone
	// ErrUnknownTopic means that the topic does not exist.
	ErrUnknownTopic error = &Error{Name: "UNKNOWN_TOPIC"}
	// ErrAlreadyCommitted means that a half message cannot be rolled back, because it has been committed.
	ErrAlreadyCommitted error = &Error{Name: "ALREADY_COMMITTED", Message: "The transaction was committed before."}
	// ErrAlreadyRolledBack means that a half message cannot be committed, because it has been rolled back.
	ErrAlreadyRolledBack error = &Error{Name: "ALREADY_ROLLED_BACK", Message: "The transaction was rolled back before."}
)

// serversFirst is the hint for a server that lacks something which this client needs.
const serversFirst = "Upgrade all nodes and gateways first, then the clients."

// Error is a refusal by the broker. errors.Is compares two of them by Name.
type Error struct {
	// Name is the stable name from docs/errors.md, such as "PERMISSION_DENIED".
	Name string
	// Code is the stable code, such as "TMQ-AUTH-002". It may be empty if the client found the cause by itself.
	Code string
	// Message says what happened, and Hint what to do next.
	Message, Hint string

	definite, retryable bool
	retryAfter          time.Duration
	// hasNewToken is set if the broker has rejected a token that has since been replaced.
	hasNewToken bool
	// isCertificateExpired is set if the server has closed the connection for that reason.
	isCertificateExpired bool
}

// Error returns the name, the message and the hint.
func (e *Error) Error() string {
	text := "tallymq: " + e.Name
	if e.Message != "" {
		text += ": " + e.Message
	}
	if e.Hint != "" {
		text += " " + e.Hint
	}
	return text
}

// summary returns the name and the message, for a problem of Health.
func (e *Error) summary() string { return e.Name + ": " + e.Message }

// Is reports whether the target is an *Error with the same name.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Name == e.Name
}

func refusalError(refusal *pb.Refusal) *Error {
	return &Error{
		Name: refusal.Name, Code: refusal.Code, Message: refusal.Message, Hint: refusal.Hint,
		definite: refusal.Definite, retryable: refusal.Retryable,
		retryAfter: time.Duration(refusal.RetryAfterMs) * time.Millisecond,
	}
}

// statusError converts the error of a gRPC call. Without the broker's details, the transport has failed.
func statusError(err error) *Error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}
	state := status.Convert(err)
	for _, detail := range state.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "tallymq" {
			return &Error{
				Name: info.Reason, Code: info.Metadata["code"], Message: state.Message(),
				definite: info.Metadata["definite"] == "true", retryable: info.Metadata["retryable"] == "true",
			}
		}
	}
	if state.Code() == codes.Unimplemented {
		return &Error{Name: "UNIMPLEMENTED", Message: state.Message() + ".", Hint: serversFirst, definite: true}
	}
	return &Error{Name: "UNREACHABLE", Message: state.Message(), retryable: true}
}

// notSent returns the error for a request that never left the client.
func notSent(format string, args ...any) *Error {
	return &Error{Name: "UNREACHABLE", Message: fmt.Sprintf(format, args...), definite: true, retryable: true}
}

// unavailable returns the error of a call that has given up without an effect.
func unavailable(cause error) error {
	return fmt.Errorf("%w: %w", ErrUnavailable, cause)
}

// unknownOutcome returns the error of a call that may have had an effect.
func unknownOutcome(cause error) error {
	return fmt.Errorf("%w: %w", ErrOutcomeUnknown, cause)
}

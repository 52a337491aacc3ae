package tables

import (
	"errors"
	"slices"
	"strings"
	"sync"
)

// ErrUndone means that a rollback to a savepoint has undone the work that a message was published with.
var ErrUndone = errors.New("tallymq: a savepoint was rolled back after a message had been published inside it, so " +
	"nothing was committed; publish after the savepoint is released")

// Savepoints detects a rollback to a savepoint that is older than a message. Such a transaction must fail. Withdrawing
// the message instead would lose it in silence if a statement was misread.
type Savepoints struct {
	mu       sync.Mutex
	messages int
	open     []savepoint
	err      error
	// messagesAtBegin is the latest result of NoteBegin.
	messagesAtBegin int
	server          *serverReports // nil before FollowServer
}

type savepoint struct {
	name     string
	messages int
}

// SavepointStatement is a SAVEPOINT, RELEASE or ROLLBACK TO.
type SavepointStatement struct {
	verb string
	name string // empty if unknown
}

// SavepointStatements returns those of a script, or nil.
func (d Dialect) SavepointStatements(script string) (statements []SavepointStatement) {
	for _, head := range d.heads(script) {
		if savepointControl.MatchString(wordsOf(head)) {
			statements = append(statements, d.savepointStatement(head))
		}
	}
	return statements
}

func (d Dialect) savepointStatement(head []string) SavepointStatement {
	return SavepointStatement{verb: strings.ToUpper(head[0]), name: d.name(head[len(head)-1])}
}

// NoteMessage records that the application has published a message.
func (s *Savepoints) NoteMessage() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.messages++
}

// NoteBegin returns the number of messages so far, which a driver keeps with each savepoint that it sets.
func (s *Savepoints) NoteBegin() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.messagesAtBegin = s.messages
	return s.messages
}

// NoteRollback records a rollback to a savepoint that was set after this number of messages.
func (s *Savepoints) NoteRollback(messages int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.messages > messages {
		s.err = ErrUndone
	}
}

// Err returns ErrUndone if a rollback has passed a message.
func (s *Savepoints) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// noteStatement follows a statement that the guard has admitted. A savepoint that it has not seen counts as the oldest.
func (s *Savepoints) noteStatement(statement SavepointStatement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.server != nil {
		s.server.pending = append(s.server.pending, statement)
		s.server.isAdmitted = true
	} else if s.apply(statement, 0) {
		s.err = ErrUndone
	}
}

// apply updates the open savepoints, and reports whether a message is undone. An unknown name matches the newest
// candidate, which undoes the least. A savepoint that is not found was set after the given number of messages.
func (s *Savepoints) apply(statement SavepointStatement, messages int) (isUndone bool) {
	if statement.verb == "SAVEPOINT" {
		s.open = append(s.open, savepoint{statement.name, s.messages})
		return false
	}
	for i, candidate := range slices.Backward(s.open) {
		if candidate.name == statement.name || candidate.name == "" || statement.name == "" {
			messages = candidate.messages
			s.open = s.open[:i]
			if statement.verb == "ROLLBACK" {
				s.open = append(s.open, candidate)
			}
			break
		}
	}
	return statement.verb == "ROLLBACK" && s.messages > messages
}

// serverReports pairs PostgreSQL's command tags, which say what has run, with the statements, which have the names.
type serverReports struct {
	pending []SavepointStatement
	// isAdmitted is set if the pending statements come from the guard, so that NoteSent would repeat them.
	isAdmitted bool
	lacksName  bool
	isUndone   bool
	isInDoubt  bool
}

// FollowServer makes each later statement count only when NoteCompleted reports it.
func (s *Savepoints) FollowServer() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.server = &serverReports{}
}

// NoteSent records statements that are on their way to the server.
func (s *Savepoints) NoteSent(statements []SavepointStatement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.server.isAdmitted {
		s.server.pending = append(s.server.pending, statements...)
	}
}

// NoteFailure records an error, after which the server skips the pending statements.
func (s *Savepoints) NoteFailure() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.server.pending = nil
	s.server.isAdmitted = false
}

// NoteCompleted records that the server has run a SAVEPOINT, RELEASE or ROLLBACK.
func (s *Savepoints) NoteCompleted(verb string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.server
	statement := SavepointStatement{verb: verb}
	if len(r.pending) > 0 && r.pending[0].verb == verb {
		statement = r.pending[0]
		r.pending = r.pending[1:]
	} else {
		r.pending = nil // They are out of step, and a wrong name could fail a correct transaction.
		r.lacksName = true
	}
	r.isAdmitted = r.isAdmitted && len(r.pending) > 0
	if s.apply(statement, s.messagesAtBegin) {
		r.isUndone = true
	} else if verb == "ROLLBACK" && r.lacksName && len(s.open) > 0 && s.open[0].messages < s.messages {
		r.isInDoubt = true
	}
}

// Reported says whether the server has reported a rollback that has passed a message, or one that may have. Call it
// after Guard.Confirm, because the end of the transaction has the same command tag.
func (s *Savepoints) Reported() (isUndone, isInDoubt bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.server == nil {
		return false, false
	}
	return s.server.isUndone, s.server.isInDoubt
}

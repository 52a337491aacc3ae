package tables

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// ErrUndone means that a rollback to a savepoint has undone the work that a message was published with, or may have.
var ErrUndone = errors.New("tallymq: a savepoint was rolled back after a message had been published inside it, so " +
	"nothing was committed; publish after the savepoint is released")

var errMayBeUndone = fmt.Errorf("%w; on MySQL, a later CALL, EXECUTE or compound statement counts as such a rollback, "+
	"because it can hide one, so publish after those statements", ErrUndone)

// Savepoints follows what a rollback to a savepoint undoes. After one that passes a message, the transaction must fail.
// Withdrawing the message instead would lose it in silence if a statement was misread. One that passes a failed publish
// lets the transaction go on.
type Savepoints struct {
	mu   sync.Mutex
	now  Position
	open []savepoint
	err  error
}

// Position says what a transaction has published so far.
type Position struct {
	Messages int
	// failure is the error of the first publish that has failed, or nil.
	failure error
}

type savepoint struct {
	Position
	name string
}

// NoteMessage records that the application has published a message.
func (s *Savepoints) NoteMessage() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.Messages++
}

// NoteFailure records and returns the error of a publish.
func (s *Savepoints) NoteFailure(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.failure = cmp.Or(s.now.failure, err)
	return err
}

// Failure returns the error of a publish that no rollback has undone, or nil.
func (s *Savepoints) Failure() error { return s.Position().failure }

// Position returns what a driver keeps with each savepoint that it sets.
func (s *Savepoints) Position() Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now
}

// NoteRollback records a rollback to a savepoint that was set at this position.
func (s *Savepoints) NoteRollback(to Position) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rollBack(to)
}

// rollBack is NoteRollback for a caller that holds s.mu.
func (s *Savepoints) rollBack(to Position) {
	if s.now.Messages > to.Messages {
		s.err = ErrUndone
	}
	s.now.failure = to.failure
}

// Err returns ErrUndone if a rollback has passed a message, or may have.
func (s *Savepoints) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// noteOpaqueStatement records a statement that may roll back to any open savepoint.
func (s *Savepoints) noteOpaqueStatement() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.open) > 0 && s.open[0].Messages < s.now.Messages {
		s.err = cmp.Or(s.err, errMayBeUndone)
	}
}

func (s *Savepoints) isOpen(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.open, func(candidate savepoint) bool { return candidate.name == name })
}

// noteStatement follows a statement that the guard has admitted.
func (s *Savepoints) noteStatement(verb, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if verb == "SAVEPOINT" {
		s.open = append(s.open, savepoint{Position: s.now, name: name})
		return
	}
	// A savepoint that the guard has not seen counts as older than all messages, and as newer than any failure.
	target := Position{failure: s.now.failure}
	for i, candidate := range slices.Backward(s.open) {
		if candidate.name == name {
			target = candidate.Position
			s.open = s.open[:i]
			if verb == "ROLLBACK" {
				s.open = append(s.open, candidate)
			}
			break
		}
	}
	if verb == "ROLLBACK" {
		s.rollBack(target)
	}
}

package tables

import (
	"errors"
	"slices"
	"sync"
)

// ErrUndone means that a rollback to a savepoint has undone the work that a message was published with.
var ErrUndone = errors.New("tallymq: a savepoint was rolled back after a message had been published inside it, so " +
	"nothing was committed; publish after the savepoint is released")

// Savepoints detects a rollback to a savepoint that is older than a message. Such a transaction must fail. Withdrawing
// the message instead would lose it in silence if a statement was misread.
type Savepoints struct {
	mu        sync.Mutex
	messages  int
	open      []savepoint
	err       error
	isInDoubt bool
	// hasOpaqueStatement is set once a statement such as CALL has been prepared, and so may run unseen at any time.
	hasOpaqueStatement bool
	// hidden is the oldest savepoint that such a statement may have set, or nil.
	hidden *savepoint
}

type savepoint struct {
	name     string
	messages int
}

// NoteMessage records that the application has published a message.
func (s *Savepoints) NoteMessage() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.messages++
	if s.hasOpaqueStatement && len(s.open) > 0 {
		s.isInDoubt = true
	}
}

// Messages returns the number of messages so far, which a driver keeps with each savepoint that it sets.
func (s *Savepoints) Messages() int {
	s.mu.Lock()
	defer s.mu.Unlock()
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

// IsInDoubt reports whether a statement whose effects cannot be read may have run inside the savepoint of a message.
func (s *Savepoints) IsInDoubt() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isInDoubt
}

func (s *Savepoints) noteOpaqueStatement() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hidden == nil {
		s.hidden = &savepoint{messages: s.messages}
	}
	if s.hidden.messages < s.messages || len(s.open) > 0 && s.open[0].messages < s.messages {
		s.isInDoubt = true
	}
}

func (s *Savepoints) notePreparedOpaqueStatement() {
	s.mu.Lock()
	s.hasOpaqueStatement = true
	s.mu.Unlock()
	s.noteOpaqueStatement()
}

func (s *Savepoints) isOpen(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.open, func(candidate savepoint) bool { return candidate.name == name })
}

// noteStatement follows a statement that the guard has admitted. A savepoint that it has not seen counts as the oldest.
func (s *Savepoints) noteStatement(verb, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if verb == "SAVEPOINT" {
		s.open = append(s.open, savepoint{name, s.messages})
		return
	}
	messages := 0
	for i, candidate := range slices.Backward(s.open) {
		if candidate.name == name {
			messages = candidate.messages
			s.open = s.open[:i]
			if verb == "ROLLBACK" {
				s.open = append(s.open, candidate)
			}
			break
		}
	}
	if verb == "ROLLBACK" && s.messages > messages {
		s.err = ErrUndone
	}
}

package tallymq

import (
	"errors"
	"io"
	"testing"
)

// usesAttempt reports the result of a message's transaction, and whether that is an ordinary failure.
func usesAttempt(losses *lostConnections, id ID, result error) bool {
	_, isFree := errors.AsType[*outage](losses.judge(id, result))
	return !isFree
}

var errLost = &outage{cause: io.EOF, lostConnection: true}

func TestOnlyFirstLossesOfMessageAreFree(t *testing.T) {
	losses := newLostConnections()
	for range freeLossesMax {
		equal(t, usesAttempt(losses, ID{1}, errLost), false)
	}
	equal(t, losses.isSuspect(ID{1}), true)
	equal(t, usesAttempt(losses, ID{1}, errLost), true)
	equal(t, usesAttempt(losses, ID{1}, errLost), true)
	equal(t, usesAttempt(losses, ID{2}, errLost), false)
}

func TestOutageBeforeHandlerIsFreeEvenForSuspect(t *testing.T) {
	losses := newLostConnections()
	for range freeLossesMax + 1 {
		usesAttempt(losses, ID{1}, errLost)
	}
	equal(t, usesAttempt(losses, ID{1}, &outage{cause: io.EOF}), false)
}

func TestLossesOfAppliedMessageAreForgotten(t *testing.T) {
	losses := newLostConnections()
	usesAttempt(losses, ID{1}, errLost)
	equal(t, losses.judge(ID{1}, nil), nil)
	equal(t, len(losses.byID), 0)
}

func TestFullTableOfLossesForgetsOnlyOldestMessage(t *testing.T) {
	losses := newLostConnections()
	for number := range uint64(lossesKeptMax + 1) {
		usesAttempt(losses, newID(number, 0, 0), errLost)
	}
	equal(t, len(losses.byID), lossesKeptMax)
	equal(t, losses.byID[newID(0, 0, 0)].count, 0)
}

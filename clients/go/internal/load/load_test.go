package load

import (
	"encoding/binary"
	"fmt"
	"testing"
)

func TestTheCheckPassesOnlyIfEachCommittedMessageIsThereOnce(t *testing.T) {
	const none = RoundSize
	bodyOf := func(number uint64, rest string) []byte {
		return append(binary.BigEndian.AppendUint64(nil, number), rest...)
	}
	for _, c := range []struct {
		missing uint64
		extra   []byte
		offset  uint64
		want    string
	}{
		{none, bodyOf(5, "x"), 5, "<nil>"}, // The same message is delivered again.
		{7, bodyOf(5, "x"), 5, "transaction 7 has committed, but its message is missing"},
		{none, bodyOf(5, "x"), 900, "queue 0, offset 900: transaction 5 is stored twice"},
		{none, bodyOf(63, "x"), 900, "queue 0, offset 900: transaction 63 was rolled back"},
		{none, bodyOf(512, "x"), 900, "queue 0, offset 900: transaction 512 was never sent"},
		{none, bodyOf(5, "y"), 5, "queue 0, offset 5: this body was never sent"},
	} {
		g, _ := New("orders", bodyOf(0, "x"))
		g.patience = 0
		g.newRound()
		for number := range uint64(RoundSize) {
			if commits(number) && number != c.missing {
				g.note(bodyOf(number, "x"), place{offset: number})
			}
		}
		g.note(c.extra, place{offset: c.offset})
		if got := fmt.Sprint(g.Check(t.Context())); got != c.want {
			t.Errorf("the check returned %s, want %s", got, c.want)
		}
	}
}

package tallymq

import (
	"context"
	"net"
	"slices"
	"testing"
)

func TestTheAddressesOfANameTakeTurnsHoweverTheyAreShuffled(t *testing.T) {
	var d dialer
	var chosen []string
	for _, answer := range [][]string{{"a", "b", "c"}, {"a", "b", "c"}, {"b", "a", "c"}, {"c", "b", "a"}, {"a", "d"}} {
		d.order(answer)
		d.noteTried(answer[0])
		chosen = append(chosen, answer[0])
	}
	if want := []string{"a", "b", "c", "a", "d"}; !slices.Equal(chosen, want) {
		t.Errorf("got %v, want %v", chosen, want)
	}
}

func TestADialGoesOnToTheNextAddress(t *testing.T) {
	listener := listen(t)
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	d := dialer{lookUp: func(context.Context, string) ([]string, error) { return []string{"127.0.0.2", "127.0.0.1"}, nil }}
	socket, err := d.dial(t.Context(), "broker:"+port)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	if got := socket.RemoteAddr().String(); got != listener.Addr().String() {
		t.Errorf("the socket leads to %s", got)
	}
}

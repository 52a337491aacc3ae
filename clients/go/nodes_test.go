package tallymq

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// The race detector judges this test.
func TestAProbeDoesNotRaceWithTheFirstConnectionAttempt(t *testing.T) {
	listener := listen(t)
	server := grpc.NewServer()
	go server.Serve(listener)
	defer server.Stop()
	address := listener.Addr().String()
	for range 50 {
		c := &broker{client: &Client{alive: t.Context()}, conns: map[string]*connection{}}
		conn, err := c.conn(address)
		if err != nil {
			t.Fatal(err)
		}
		go conn.Connect()
		for conn.GetState() == connectivity.Idle {
		}
		for !c.awaitConnection(address, 0) {
		}
		c.close()
	}
}

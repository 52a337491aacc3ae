package tallymq

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"
)

// dialer opens the sockets for one host:port. Each address of a name may be another node, so they take turns.
type dialer struct {
	lookUp func(ctx context.Context, host string) ([]string, error)

	mu sync.Mutex
	// tried has the addresses of the name that were dialed, the latest last.
	tried []string
}

// usesProxy reports whether gRPC would reach an address through HTTPS_PROXY, which it ignores if it has a dialer.
func usesProxy(address string) bool {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
	return proxy != nil || err != nil
}

// dial resolves the name anew, and returns the first socket that connects. An address that is silent delays the next
// only by hedgeAfter.
func (d *dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	hosts := []string{host} // To package net, an empty host is this machine.
	if host != "" {
		if hosts, err = d.lookUp(ctx, host); err != nil {
			return nil, err
		}
	}
	d.order(hosts)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sockets := make(chan net.Conn)
	failures := make(chan error, len(hosts))
	for dialed, failed := 0, 0; failed < len(hosts); {
		var hedge <-chan time.Time
		if dialed < len(hosts) {
			d.noteTried(hosts[dialed])
			go offerSocket(ctx, net.JoinHostPort(hosts[dialed], port), sockets, failures)
			dialed++
			hedge = time.After(hedgeAfter)
		}
		select {
		case <-hedge:
		case socket := <-sockets:
			return socket, nil
		case failure := <-failures:
			failed++
			err = cmp.Or(err, failure)
		}
	}
	return nil, err
}

// offerSocket dials an address and sends the result. It closes the socket if ctx ends before that is taken.
func offerSocket(ctx context.Context, address string, sockets chan<- net.Conn, failures chan<- error) {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		failures <- err
		return
	}
	select {
	case sockets <- socket:
	case <-ctx.Done():
		_ = socket.Close()
		failures <- ctx.Err()
	}
}

// order puts the addresses that were tried longest ago first, and forgets those that the name no longer has.
func (d *dialer) order(hosts []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tried = slices.DeleteFunc(d.tried, func(host string) bool { return !slices.Contains(hosts, host) })
	slices.SortStableFunc(hosts, func(a, b string) int { return slices.Index(d.tried, a) - slices.Index(d.tried, b) })
}

func (d *dialer) noteTried(host string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tried = append(slices.DeleteFunc(d.tried, func(other string) bool { return other == host }), host)
}

package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

func ignore(context.Context, *tallymq.Delivery) error { return nil }

func undecided(context.Context, *tallymq.HalfMessage) (tallymq.Decision, error) {
	return tallymq.Undecided, nil
}

func waitForProblem(t *testing.T, client *tallymq.Client, text string) {
	t.Helper()
	eventually(t, "the problem "+text, func() bool { return strings.Contains(fmt.Sprint(client.Health().Problems), text) })
}

// tokenUnless returns a Config.Token that fails, and so prevents new calls, while the flag is set.
func tokenUnless(isCutOff *atomic.Bool) func(context.Context) (string, error) {
	return func(context.Context) (string, error) {
		if isCutOff.Load() {
			return "", errExpected
		}
		return "", nil
	}
}

// cli runs a command. On a busy machine, its default timeout may be too short.
func (w *world) cli(args ...string) string {
	w.Helper()
	command := exec.Command(env(w.T, "TEST_CLI"), append(args, "--server", w.nodes[0], "--timeout", "300s")...)
	output, err := command.CombinedOutput()
	if err != nil {
		w.Fatalf("%v: %v\n%s", args, err, output)
	}
	return string(output)
}

func (w *world) setPaused(isPaused bool) {
	w.Helper()
	must(w.T, errorOf(w.admin.UpdateTopic(w.ctx, &pb.UpdateTopicRequest{Name: w.name, Paused: &isPaused})))
}

func (w *world) consume(client *tallymq.Client, options tallymq.HandlerOptions, handler func(context.Context, *tallymq.Delivery) error) func() {
	return w.start(func(ctx context.Context) error { return client.Consume(ctx, w.name, options, handler) })
}

func TestMessageArrivesWhole(t *testing.T) {
	type traceKey struct{}
	w := newWorld(t)
	body := bytes.Repeat([]byte("compressible "), 400_000)
	for _, compression := range []tallymq.Compression{tallymq.Zstd, tallymq.LZ4, tallymq.NoCompression} {
		client := w.client(tallymq.Config{Compression: compression, InjectTrace: func(ctx context.Context, headers map[string]string) {
			headers["traceparent"] = ctx.Value(traceKey{}).(string)
		}})
		ctx := context.WithValue(w.ctx, traceKey{}, "trace")
		message := tallymq.Message{
			Topic: w.name, Key: "\xff", Body: body, Headers: map[string]string{"raw": "\x00\xff"}, Tag: "tag",
			SearchKeys: []string{"order-1"}, Priority: 3, DeliverAt: time.Now().Add(100 * time.Millisecond),
		}
		_, err := client.Publish(ctx, message)
		if compression == tallymq.NoCompression {
			wantError(t, err, tallymq.ErrInvalidMessage)
			message.Body = body[:4_128_000]
			_, err = client.Publish(ctx, message)
		}
		must(t, err)
	}
	receiver := w.client(tallymq.Config{ExtractTrace: func(ctx context.Context, headers map[string]string) context.Context {
		return context.WithValue(ctx, traceKey{}, headers["traceparent"])
	}})
	var seen list[string]
	w.consume(receiver, tallymq.HandlerOptions{}, func(ctx context.Context, m *tallymq.Delivery) error {
		isWhole := bytes.Equal(m.Body, body) || bytes.Equal(m.Body, body[:4_128_000])
		seen.add(fmt.Sprint(isWhole, []any{ctx.Value(traceKey{}), m.Key, m.Headers["raw"], m.Tag, m.SearchKeys, m.Priority}))
		return nil
	})
	for _, got := range seen.waitFor(t, 3) {
		equal(t, got, "true [trace \xff \x00\xff tag [order-1] 3]")
	}
}

// publishInOrder has each of many callers publish numbers under its own key, while disturb runs. Each number must then
// be in the topic once, in order, and concurrent callers must have shared frames.
func (w *world) publishInOrder(client *tallymq.Client, disturb func(progress func())) {
	const callers = 32
	var group sync.WaitGroup
	var total atomic.Int64
	var isDone atomic.Bool
	for caller := range callers {
		group.Go(func() {
			for n := 0; !isDone.Load(); n++ {
				if _, err := client.Publish(w.ctx, w.message(fmt.Sprint(caller), fmt.Sprint(n))); err != nil {
					w.Error(err)
					return
				}
				total.Add(1)
				time.Sleep(time.Duration(n) * 10 * time.Millisecond) // This bounds the number of messages.
			}
		})
	}
	disturb(func() {
		goal := total.Load() + 2*callers
		eventually(w.T, "progress", func() bool { return total.Load() >= goal })
	})
	isDone.Store(true)
	group.Wait()
	next, frames := map[string]int{}, map[[12]byte]bool{}
	for _, m := range w.watch(client, w.name).waitFor(w.T, int(total.Load())) {
		equal(w.T, string(m.Body), fmt.Sprint(next[m.Key]))
		next[m.Key]++
		frames[[12]byte(m.ID[:12])] = true
	}
	if len(frames) == int(total.Load()) {
		w.Error("no callers shared a frame")
	}
}

func TestPublishFollowsRecreatedTopic(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	seen := w.watch(client, w.name)
	w.publish(client, "k", "old")
	seen.waitFor(t, 1)
	w.deleteTopic(w.name)
	eventually(t, "the topic to be created again", func() bool {
		_, err := w.admin.CreateTopic(w.ctx, &pb.CreateTopicRequest{Name: w.name, QueueCount: 7, Spread: true})
		return err == nil
	})
	for key := range 8 {
		w.publish(client, fmt.Sprint(key), "new")
	}
	seen.waitFor(t, 9)
}

func TestBufferBoundsWaitingMessages(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{BufferBytes: 8 << 20, Timeout: 3 * patience})
	large := make([]byte, 3<<20)
	// Each message has its own key and frame, so only the buffer can hold it back.
	calls := 0
	publish := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(w.ctx, timeout)
		defer cancel()
		calls++
		key := fmt.Sprint(w.name, calls) // The topics of a shard share their request ids.
		return errorOf(client.PublishOnce(ctx, key, tallymq.Message{Topic: w.name, Key: key, Body: large}))
	}
	w.publish(client, "k", "first")
	w.setPaused(true)
	for range 2 {
		eventually(t, "a message to be in flight", func() bool { return errors.Is(publish(time.Second), tallymq.ErrOutcomeUnknown) })
	}
	wantText(t, publish(2*time.Second), "not queued")
	w.setPaused(false)
	must(t, publish(patience))
	equal(t, w.delivered(client), []string{"first"})
}

func TestLeaseIsRenewedAndShutdownGivesBack(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	for key := range 12 {
		w.publish(client, fmt.Sprint(key), "")
	}
	var attempts list[int]
	release := make(chan struct{})
	options := tallymq.HandlerOptions{Lease: 8 * time.Second, Name: "same"}
	first := w.client(tallymq.Config{})
	w.consume(first, options, func(_ context.Context, m *tallymq.Delivery) error {
		attempts.add(m.Attempt)
		<-release
		return nil
	})
	attempts.waitFor(t, 1)
	began, closed := time.Now(), make(chan error)
	go func() { closed <- first.Close(w.ctx) }()
	w.consume(client, options, func(_ context.Context, m *tallymq.Delivery) error { attempts.add(m.Attempt); return nil })
	attempts.waitFor(t, 12)
	eventually(t, "the first lease to be over", func() bool { return time.Since(began) > options.Lease+time.Second })
	w.waitForLog("a handler may be stuck")
	close(release)
	must(t, <-closed)
	w.waitUntilDrained()
	equal(t, attempts.all(), []int{1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1})
}

func TestPublishFollowsAddedQueues(t *testing.T) {
	w := newWorld(t)
	w.publishInOrder(w.client(tallymq.Config{}), func(progress func()) {
		for _, count := range []uint32{8, 16} {
			progress()
			_, err := w.admin.UpdateTopic(w.ctx, &pb.UpdateTopicRequest{Name: w.name, QueueCount: &count})
			must(t, err)
		}
		progress()
	})
}

func TestWaitingMessageIsNotHandledAfterItsLease(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	// Without a token, the first consumer keeps its streams but cannot renew its leases.
	var isCutOff atomic.Bool
	first := w.client(tallymq.Config{Timeout: 3 * time.Second, Token: tokenUnless(&isCutOff)})
	var handled list[string]
	release := make(chan struct{})
	options := tallymq.HandlerOptions{Lease: 8 * time.Second, Name: "same"}
	w.publish(client, "a", "")
	w.publish(client, "b", "")
	stop := w.consume(first, options, func(ctx context.Context, m *tallymq.Delivery) error {
		handled.add(m.Key)
		select {
		case <-release:
		case <-ctx.Done():
		}
		return nil
	})
	handled.waitFor(t, 1)
	eventually(t, "both messages to be delivered", func() bool {
		reply, _ := w.admin.GetGroup(w.ctx, &pb.GetGroupRequest{Name: w.name})
		var delivered uint64
		for _, queue := range reply.GetGroup().GetQueues() {
			delivered += queue.NextOffset
		}
		return delivered == 2
	})
	isCutOff.Store(true)
	w.consume(client, options, ignore)
	w.waitUntilDrained()
	close(release)
	// The first consumer has gone on to the second message long before it gives up acknowledging the first.
	w.waitForLog("outcomes were not stored")
	isCutOff.Store(false)
	stop()
	equal(t, len(handled.all()), 1)
}

func TestHandlerThatCannotPublishUsesNoAttempt(t *testing.T) {
	w := newWorld(t)
	unreachable := newProxy(t, w.nodes[0])
	unreachable.isDown.Store(true)
	client, cutOff := w.client(tallymq.Config{}), w.client(tallymq.Config{Nodes: []string{unreachable.address}, Timeout: 100 * time.Millisecond})
	var attempts list[int]
	w.consume(client, tallymq.HandlerOptions{}, func(ctx context.Context, m *tallymq.Delivery) (err error) {
		if attempts.add(m.Attempt); len(attempts.all()) == 1 {
			_, err = cutOff.Publish(ctx, m.Message)
		}
		return err
	})
	w.publish(client, "k", "")
	equal(t, attempts.waitFor(t, 2), []int{1, 1})
}

func TestHandlerThatEndsItsGoroutineFailsTheAttempt(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	w.publish(client, "k", "")
	w.consume(client, tallymq.HandlerOptions{}, func(context.Context, *tallymq.Delivery) error { runtime.Goexit(); return nil })
	equal(t, w.deadLetters(1)[0].Attempts, 3)
}

func TestLastAttemptIsLoggedAsError(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	id := w.publish(client, "k", "")
	w.consume(client, tallymq.HandlerOptions{}, func(context.Context, *tallymq.Delivery) error { return errors.New("broken") })
	w.waitForLog(fmt.Sprintf(`level=ERROR msg="tallymq: a message becomes a dead letter" topic=%s group=%[1]s id=%v `+
		"attempt=3 error=broken", w.name, id))
	equal(t, w.countLogs("level=ERROR"), 1)
}

func TestStormOfRejectionsLogsTenErrors(t *testing.T) {
	w := newWorld(t)
	client := w.client(tallymq.Config{})
	for key := range 12 {
		w.publish(client, fmt.Sprint(key), "")
	}
	stop := w.consume(client, tallymq.HandlerOptions{Workers: 4}, func(context.Context, *tallymq.Delivery) error {
		return tallymq.Reject(errors.New("broken"))
	})
	w.deadLetters(12)
	stop()
	equal(t, w.countLogs("becomes a dead letter"), 10)
	equal(t, w.countLogs("further dead letters are not logged"), 1)
}

func TestDifferentHandlersAreReported(t *testing.T) {
	w := newWorld(t)
	w.consume(w.client(tallymq.Config{}), tallymq.HandlerOptions{}, ignore)
	w.consume(w.client(tallymq.Config{}), tallymq.HandlerOptions{Name: "ship"}, ignore)
	w.waitForLog("different handlers share a group")
	w.waitForLog("ignore")
}

// TestAloneFailover freezes one node, and kills another.
func TestAloneFailover(t *testing.T) {
	w := newWorld(t)
	pids := strings.Split(env(t, "TEST_PIDS"), ",")
	send := func(node int, signal syscall.Signal) {
		pid, err := strconv.Atoi(pids[node])
		must(t, err)
		must(t, syscall.Kill(pid, signal))
	}
	// The client knows only the node that is killed.
	client := w.client(tallymq.Config{Nodes: w.nodes[2:]})
	w.consume(client, tallymq.HandlerOptions{Workers: 8, Lease: 3 * time.Second}, ignore)
	w.publishInOrder(client, func(progress func()) {
		progress()
		send(1, syscall.SIGSTOP)
		defer send(1, syscall.SIGCONT)
		for key := range 8 {
			_, err := client.Publish(w.ctx, w.message(fmt.Sprint("frozen", key), "0"))
			must(t, err)
		}
		send(1, syscall.SIGCONT)
		progress()
		send(2, syscall.SIGKILL)
		progress()
	})
	w.waitUntilDrained()
}

// TestAloneForwarding needs nodes that cannot be reached at the addresses that they advertise.
func TestAloneForwarding(t *testing.T) {
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		entry := newProxy(d.T, d.nodes[0])
		config := tallymq.Config{Nodes: []string{entry.address}}
		s := d.store(1, config)
		d.publishInOrder(s.client, func(progress func()) {
			// Each time, a frame arrives and its reply is lost.
			for range 5 {
				progress()
				trigger := d.name
				entry.trigger.Store(&trigger)
			}
			eventually(d.T, "the last cut", func() bool { return entry.trigger.Load() == nil })
		})
		own, server := d.stamp(s)
		for range 4 {
			defer d.outcome(d.orphan(&pb.Record{Database: own, DatabaseServer: server}), rolledBack)
		}
		d.waitForLog("forwarding")
	})
}

// TestAloneSecure needs nodes with TLS that enforce authorization, and the topic "secure".
func TestAloneSecure(t *testing.T) {
	w := &world{T: t, ctx: t.Context(), name: "secure", nodes: strings.Split(env(t, "TEST_NODES"), ",")}
	folder := env(t, "TEST_CERTIFICATES")
	authority, err := os.ReadFile(folder + "/ca.pem")
	must(t, err)
	own, err := tls.LoadX509KeyPair(folder+"/stranger.pem", folder+"/stranger-key.pem")
	must(t, err)
	security := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	security.RootCAs.AppendCertsFromPEM(authority)
	token := func(value string) func(context.Context) (string, error) {
		return func(context.Context) (string, error) { return value, nil }
	}

	client := w.client(tallymq.Config{TLS: security, Token: token(env(t, "TEST_TOKEN") + "\n")})
	must(t, client.Ping(w.ctx))
	w.publish(client, "k", "a")
	equal(t, w.delivered(client), []string{"a"})

	stranger, denied := w.client(tallymq.Config{TLS: security}), &tallymq.Error{Name: "PERMISSION_DENIED"}
	_, err = stranger.Publish(w.ctx, w.message("k", "lost"))
	wantError(t, err, denied)
	wantError(t, stranger.Consume(w.ctx, w.name, tallymq.HandlerOptions{}, ignore), denied)
	checker := w.client(tallymq.Config{TLS: security, Check: undecided})
	must(t, checker.AnswerChecks())
	waitForProblem(t, checker, "refuses to send checks: PERMISSION_DENIED")
	unknown := w.client(tallymq.Config{TLS: security, Token: token(env(t, "TEST_UNKNOWN_TOKEN"))})
	_, err = unknown.Publish(w.ctx, w.message("k", "lost"))
	wantError(t, err, &tallymq.Error{Name: "UNAUTHENTICATED"})
	waitForProblem(t, unknown, "rejects the client's credentials: UNAUTHENTICATED")
	wantError(t, w.client(tallymq.Config{Timeout: time.Second}).Ping(w.ctx), tallymq.ErrUnavailable)
	other := w.client(tallymq.Config{TLS: security, Cluster: "other", Timeout: 3 * time.Second})
	wantError(t, other.Ping(w.ctx), &tallymq.Error{Name: "OTHER_CLUSTER"})
}

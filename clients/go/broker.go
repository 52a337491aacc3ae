package tallymq

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// askTimeout limits one question about the cluster, and hedgeAfter is when the next node is asked as well. The limit
	// is long, because a repeated question would start again at the end of a busy node's queue.
	askTimeout = 15 * time.Second
	hedgeAfter = 300 * time.Millisecond
	// When askedAtOnce nodes are silent, a storm of clients is the likely cause, and asking more would feed it. The next
	// node is then asked only after slowHedgeAfter.
	askedAtOnce    = 3
	slowHedgeAfter = 2 * time.Second
	// attemptTimeout limits one attempt of a unary call.
	attemptTimeout = 5 * time.Second
	retryPauseMax  = 500 * time.Millisecond
	// topicLookups is how many replies must lack a topic before it is unknown. A node may lag behind its creation.
	topicLookups = 4
)

// target is where a call goes. With forwards, that node passes the call on to the leader.
type target struct {
	address  string
	forwards bool
}

// view is an immutable snapshot of where calls go.
type view struct {
	// leaders has the target of each shard whose leader is known and reachable.
	leaders map[uint32]target
	// led is the inverse of leaders.
	led map[target][]uint32
	// avoided has the shards that had no working leader at the latest news, even if leaders still has the former one.
	avoided []uint32
	// nodes are the targets that sessions and subscriptions need a stream to.
	nodes []target
	// changed is closed when another view replaces this one.
	changed chan struct{}
}

// hasMoved reports whether another target serves a shard.
func (v *view) hasMoved(shard uint32, from target) bool {
	leader, ok := v.leaders[shard]
	return ok && leader != from
}

// leads reports whether a target serves any shard.
func (v *view) leads(at target) bool {
	return len(v.led[at]) > 0
}

// broker is the client's access to the broker: it follows the leaders of the shards, and knows the queues of the topics
// in use.
type broker struct {
	client *Client
	view   atomic.Pointer[view]
	wake   chan struct{}
	// clusterName is what every call asks the node to belong to: that of the Config, or else of the first reply.
	clusterName atomic.Pointer[string]
	// polled is closed when the first poll has ended. Lookups wait for it, and so need not search for a live node too.
	polled chan struct{}
	// spreadMs is from the latest route.
	spreadMs  atomic.Uint32
	busyUntil atomic.Int64 // as the time since started
	// unansweredBytes is the size of the frames in flight.
	unansweredBytes atomic.Int64

	// The broker's time is clockMs plus the time since started, whatever the local wall clock says.
	started      time.Time
	clockMs      atomic.Int64
	clockIsExact atomic.Bool // set once a leader has corrected the clock

	topics  sync.Map // *pb.RouteTopic by name
	lookups singleflight.Group

	mu      sync.Mutex
	conns   map[string]*connection
	nodes   map[string]*node // by name
	shards  map[uint32]*pb.RouteShard
	epoch   int64
	entry   string         // the address that answered last
	problem error          // why no node answered last
	route   *pb.RouteReply // what the entry answered
	watch   watch
	trouble trouble
	search  search
	// leaderlessSince is zero while the latest route names a leader of any shard.
	leaderlessSince time.Time
	// served is how many shards the entry can pass calls on to, at the latest news.
	served int
	// cutOffSince is zero unless the entry lacks a leader that the client needs it for.
	cutOffSince time.Time
}

func newBroker(client *Client) *broker {
	b := &broker{
		client: client, wake: make(chan struct{}, 1), started: time.Now(), conns: map[string]*connection{},
		nodes: map[string]*node{}, shards: map[uint32]*pb.RouteShard{},
		polled: make(chan struct{}),
		// A random first entry spreads the clients over the nodes.
		entry: client.config.Nodes[rand.N(len(client.config.Nodes))],
	}
	b.clockMs.Store(b.started.UnixMilli())
	b.clusterName.Store(&client.config.Cluster)
	b.view.Store(&view{changed: make(chan struct{})})
	return b
}

// nowMs returns the broker's time in Unix milliseconds.
func (b *broker) nowMs() int64 {
	return b.clockMs.Load() + time.Since(b.started).Milliseconds()
}

// setClock takes the time that a node has just reported. The time of a leader that enforces deadlines wins.
func (b *broker) setClock(timeMs int64, byLeader bool) {
	if timeMs != 0 && (byLeader || !b.clockIsExact.Load()) {
		b.clockMs.Store(timeMs - time.Since(b.started).Milliseconds())
		b.clockIsExact.Store(byLeader)
	}
}

// serverReleaseMin is the oldest release of a server that this client works with.
var serverReleaseMin = []int{0, 11}

// isTooOld reports whether a route shows that its server is older than serverReleaseMin.
func isTooOld(reply *pb.RouteReply) bool {
	var major, minor int
	if _, err := fmt.Sscanf(reply.Release, "%d.%d", &major, &minor); err != nil {
		// Servers up to 0.11.0 name no release. Only the first few of them can be told from 0.11.0.
		return reply.HeartbeatMs == 0
	}
	return slices.Compare([]int{major, minor}, serverReleaseMin) < 0
}

// ask returns the first reply to a Route call, and the address that it came from.
func (b *broker) ask(ctx context.Context, turn int, topics []string) (*pb.RouteReply, string, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	type answer struct {
		reply   *pb.RouteReply
		address string
		err     error
		took    time.Duration
	}
	addresses := b.addresses(turn)
	answers := make(chan answer, len(addresses))
	var problem *Error
	for asked, failed := 0, 0; failed < len(addresses); {
		var hedge <-chan time.Time
		if asked < len(addresses) {
			address := addresses[asked]
			asked++
			wait := hedgeAfter
			if asked-failed >= askedAtOnce {
				wait = slowHedgeAfter
			}
			hedge = time.After(wait + b.spread()/4)
			go func() {
				reply := &pb.RouteReply{}
				began := time.Now()
				defer time.AfterFunc(slowHedgeAfter, func() { b.doubt(address) }).Stop()
				err := b.call(ctx, target{address: address}, pb.Messaging_Route_FullMethodName,
					&pb.RouteRequest{Topics: topics}, reply)
				if err == nil && isTooOld(reply) {
					// Such a server would silently ignore options that this client relies on.
					err = &Error{Name: "UPGRADE_UNFINISHED", Message: address + " is too old for this client.", Hint: serversFirst, definite: true}
				}
				answers <- answer{reply, address, err, time.Since(began)}
			}()
		}
		select {
		case <-hedge:
		case a := <-answers:
			if a.err == nil {
				b.clusterName.Store(&a.reply.Cluster)
				b.noteAnswer(a.took)
				b.setClock(a.reply.TimeMs, false)
				return a.reply, a.address, nil
			}
			failed++
			if problem == nil || problem.Code == "" && !problem.rejectsCredentials() {
				problem = statusError(a.err)
			}
		}
	}
	return nil, "", problem
}

// addresses returns whom to ask, beginning so many turns after the entry, which may be cut off or behind. A client that
// forwards stays with its entry, since its streams go there.
func (b *broker) addresses(turn int) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	addresses := slices.Clone(b.client.config.Nodes)
	for _, name := range slices.Sorted(maps.Keys(b.nodes)) {
		if n := b.nodes[name]; n.wasDirect && !slices.Contains(addresses, n.address) {
			addresses = append(addresses, n.address)
		}
	}
	first := max(slices.Index(addresses, b.entry), 0)
	if !b.mustForward() {
		first = (first + turn) % len(addresses)
	}
	return slices.Concat(addresses[first:], addresses[:first])
}

// learn takes a route reply. The caller holds b.mu.
func (b *broker) learn(reply *pb.RouteReply, entry string) {
	if reply.Epoch != b.epoch {
		clear(b.shards) // Terms start over in a restored cluster.
	}
	b.entry, b.epoch = entry, reply.Epoch
	b.route = reply
	b.served = len(servedShards(reply))
	if reply.Node == "" && b.served < len(reply.Shards) {
		// A gateway passes requests to a lost leader until it notices the loss, so its slow answers showed no storm.
		b.busyUntil.Store(0)
	}
	if namesLeader(reply) {
		b.leaderlessSince = time.Time{}
	} else if b.leaderlessSince.IsZero() {
		b.leaderlessSince = time.Now()
	}
	b.spreadMs.Store(reply.SpreadMs)
	for _, shard := range reply.Shards {
		// A lower term is stale, unless the leader that it would replace is gone.
		known := b.shards[shard.Shard]
		if known == nil || shard.Term > known.Term || shard.Leader != "" && shard.Term == known.Term ||
			b.nodes[known.Leader] == nil || b.nodes[known.Leader].reach == down {
			b.shards[shard.Shard] = shard
		}
	}
	nodes := map[string]*node{}
	for _, advertised := range reply.Nodes {
		n := b.nodes[advertised.Node]
		if n == nil || n.address != advertised.ClientAddress {
			n = &node{name: advertised.Node, address: advertised.ClientAddress}
			if isAtOwnAddress(reply, entry) && slices.Contains(b.client.config.Nodes, n.address) {
				// The program's other addresses then need no probe either.
				n.setReach(direct)
			}
		}
		nodes[n.name] = n
		n.isDisconnected = advertised.Disconnected
	}
	b.nodes = nodes
	b.probeNodes()
	b.publishView()
	b.noteCutOff()
}

// mustForward reports whether a leader is hidden. The caller holds b.mu.
func (b *broker) mustForward() bool {
	for _, shard := range b.shards {
		if n := b.nodes[shard.Leader]; n != nil && n.reach == hidden {
			return true
		}
	}
	return false
}

// publishView replaces the view if it has changed. The caller holds b.mu.
func (b *broker) publishView() {
	next := &view{leaders: map[uint32]target{}, led: map[target][]uint32{}, changed: make(chan struct{})}
	forwards, entry := b.mustForward(), target{b.entry, true}
	for number, shard := range b.shards {
		if n := b.nodes[shard.Leader]; forwards && n != nil {
			next.leaders[number] = entry
		} else if n != nil && n.reach == direct {
			next.leaders[number] = target{address: n.address}
		}
	}
	for _, shard := range b.route.GetShards() {
		if _, ok := next.leaders[shard.Shard]; !ok || shard.Leader == "" {
			next.avoided = append(next.avoided, shard.Shard)
		}
	}
	for number, at := range next.leaders {
		next.led[at] = append(next.led[at], number)
	}
	for _, name := range slices.Sorted(maps.Keys(b.nodes)) {
		if n := b.nodes[name]; n.reach == direct {
			next.nodes = append(next.nodes, target{address: n.address})
		}
	}
	if forwards {
		next.nodes = []target{entry}
		b.client.logRarely(slog.LevelInfo, "", "tallymq: forwarding, because a leader cannot be reached at the address "+
			"that it advertises", "through", b.entry)
	}
	if old := b.view.Load(); !maps.Equal(old.leaders, next.leaders) || !slices.Equal(old.nodes, next.nodes) ||
		!slices.Equal(old.avoided, next.avoided) {
		b.view.Store(next)
		close(old.changed)
	}
}

// leader returns the target for a shard.
func (b *broker) leader(ctx context.Context, shard uint32) (target, *Error) {
	if at, ok := b.view.Load().leaders[shard]; ok {
		return at, nil
	}
	if rejection := b.rejection(ctx); rejection != nil {
		return target{}, rejection
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.problem != nil {
		return target{}, notSent("No node answers: %v", b.problem)
	}
	return target{}, notSent("No reachable node leads shard %d; an election may be running.", shard)
}

// rejection returns the error with which the broker rejects the client's credentials, if the last poll has ended so. It
// asks again first, since they may have been renewed.
func (b *broker) rejection(ctx context.Context) *Error {
	b.mu.Lock()
	err := b.problem
	b.mu.Unlock()
	if isRejection(err) {
		_, _, err = b.ask(ctx, 0, nil)
	}
	if isRejection(err) {
		return statusError(err)
	}
	return nil
}

// topic returns a topic's route, from the cache if possible.
func (b *broker) topic(ctx context.Context, name string) (*pb.RouteTopic, error) {
	if route, ok := b.topics.Load(name); ok {
		return route.(*pb.RouteTopic), nil
	}
	select {
	case result := <-b.lookups.DoChan(name, func() (any, error) { return b.lookUp(name) }):
		return result.Val.(*pb.RouteTopic), result.Err
	case <-ctx.Done():
		return nil, unavailable(ctx.Err())
	}
}

func (b *broker) lookUp(name string) (route *pb.RouteTopic, err error) {
	lacking := 0
	err = b.retry(b.client.alive, func(ctx context.Context) error {
		select {
		case <-b.polled:
		case <-ctx.Done():
		}
		reply, _, err := b.ask(ctx, lacking, []string{name})
		if err != nil {
			return err
		}
		if len(reply.Topics) == 0 {
			lacking++
			return &Error{
				Name: "UNKNOWN_TOPIC", Message: fmt.Sprintf("There is no topic %q.", name),
				Hint: "Create it with `tallymq topic create`.", retryable: lacking < topicLookups, retryAfter: pollPause,
			}
		}
		route = reply.Topics[0]
		b.topics.Store(name, route)
		return nil
	})
	return route, err
}

// retry repeats an idempotent call until it succeeds, fails for good, or the Timeout has passed.
func (b *broker) retry(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, b.client.config.Timeout)
	defer cancel()
	var last *Error
	for retries := 0; ; retries++ {
		current := b.view.Load()
		err := call(ctx)
		if err == nil {
			return nil
		}
		if b.client.alive.Err() != nil {
			return ErrClosed
		}
		problem := statusError(err)
		if !problem.retryable {
			return problem
		}
		if ctx.Err() == nil {
			last = problem
		}
		if !current.pause(ctx, problem, b.retryPause(retries)) {
			return unavailable(fmt.Errorf("%w (%w)", cmp.Or(last, problem), ctx.Err()))
		}
	}
}

// retryPause returns the backoff of a request. With many clients it grows further, so that their retries add no load.
func (b *broker) retryPause(retries int) time.Duration {
	return backoff(retries, retryPauseMax+b.spread()/16)
}

// pause waits for the time that an error names, and then until the backoff has passed or the view is replaced. It
// reports false if ctx ended first.
func (v *view) pause(ctx context.Context, problem *Error, backoff time.Duration) bool {
	if sleep(ctx, problem.retryAfter) {
		select {
		case <-time.After(backoff - problem.retryAfter):
		case <-v.changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// await reports whether the view meets a condition before the time has passed or ctx has ended.
func (b *broker) await(ctx context.Context, limit time.Duration, isMet func(*view) bool) bool {
	timeout := time.After(limit)
	for current := b.view.Load(); !isMet(current); current = b.view.Load() {
		select {
		case <-current.changed:
		case <-timeout:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// callLeader makes an idempotent call at the leader of a shard.
func (b *broker) callLeader(ctx context.Context, shard uint32, method string, request, reply any) error {
	return b.retry(ctx, func(ctx context.Context) error {
		at, problem := b.leader(ctx, shard)
		if problem != nil {
			b.requestFailed(at)
			return problem
		}
		attempt, cancel := context.WithCancel(ctx)
		defer cancel()
		defer time.AfterFunc(stuckAfter, func() {
			b.awaitSuccessor(attempt, shard, at)
			cancel()
		}).Stop()
		err := b.invoke(attempt, at, method, request, reply)
		if err != nil && ctx.Err() == nil && statusError(err).retryable {
			b.requestFailed(at)
		}
		return err
	})
}

// awaitSuccessor returns once a shard has another leader than the one at which a call is stuck, or ctx has ended.
func (b *broker) awaitSuccessor(ctx context.Context, shard uint32, at target) {
	for ctx.Err() == nil {
		b.requestFailed(at)
		if b.await(ctx, stuckAfter, func(v *view) bool { return v.hasMoved(shard, at) }) {
			return
		}
	}
}

// callAny makes an idempotent call at any node, which forwards it if necessary.
func (b *broker) callAny(ctx context.Context, method string, request, reply any) error {
	attempts := 0
	return b.retry(ctx, func(ctx context.Context) error {
		addresses := b.addresses(0)
		attempts++
		return b.invoke(ctx, target{addresses[(attempts-1)%len(addresses)], true}, method, request, reply)
	})
}

package tallymq

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// claimWait is how long the broker may hold a ClaimGroup call.
	claimWait = 30 * time.Second
	// lookWait is how long a claim waits for the database. The broker expects its next call within 5 s.
	lookWait = 2 * time.Second
	// refusedClaimPause is for errors that a quick retry would not cure, such as that of a server without the call.
	refusedClaimPause = 30 * time.Second
)

// groupClaim keeps a consumer from receiving while its group runs on another database, as a staging copy's would, or
// while the cluster lacks a change of the group's filter.
//
// The broker decides, and the consumer keeps a ClaimGroup call open to hear of it. Only a reply makes a consumer wait.
// So a consumer begins if the broker cannot answer, but lets the call be repeated before it handles its first message.
// An error leaves the last reply in force.
type groupClaim struct {
	db    *database
	place tables.Inbox
	mark  filterMark
	// reply is nil until the first call has ended.
	reply   atomic.Pointer[pb.ClaimGroupReply]
	changed chan struct{}
	// answered is closed once the broker has answered or refused a call.
	answered chan struct{}
	caughtUp sync.Once

	// found is the result of the last successful look at the database.
	found atomic.Pointer[sighting]
	// Only run uses these.
	looking    backgroundCall
	exchanging backgroundCall
}

// sighting is a database that was a primary after a certain time.
type sighting struct {
	database *pb.InboxDatabase
	after    time.Time
}

// newGroupClaim needs a database that has been opened.
func newGroupClaim(db *database, place tables.Inbox) *groupClaim {
	c := &groupClaim{db: db, place: place, changed: make(chan struct{}, 1), answered: make(chan struct{})}
	c.mark = filterMark{db: db, place: place}
	c.found.Store(&sighting{database: db.describe(*db.home.Load())})
	return c
}

// filterMark returns what a subscription states. The claim of a consumer without a store is nil.
func (c *groupClaim) filterMark() string {
	if c == nil {
		return ""
	}
	return c.mark.value()
}

// mustWait reports whether the group runs on another database, or lacks its filter.
func (c *groupClaim) mustWait() bool {
	return c != nil && c.reply.Load().GetMustWait()
}

// catchUp waits once for the repeat of a first call that an outage of the broker has failed. This may be a copy.
func (c *groupClaim) catchUp(ctx context.Context) {
	if c == nil {
		return
	}
	c.caughtUp.Do(func() {
		select {
		case <-c.answered:
		case <-time.After(outagePauseMax + attemptTimeout):
		case <-ctx.Done():
		}
	})
}

// whileAllowed claims the group until ctx ends. Whenever the consumer may receive, it calls receive, with a context
// that ends when the consumer must wait, or has another filter mark: a stream to a gateway can outlast a restore.
func (c *groupClaim) whileAllowed(ctx context.Context, receive func(context.Context)) {
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() { c.run(ctx) })
	for c.await(ctx, func() bool { return c.reply.Load() != nil && !c.mustWait() }) {
		allowed, end := context.WithCancel(ctx)
		mark := c.filterMark()
		var receiving sync.WaitGroup
		receiving.Go(func() { receive(allowed) })
		c.await(ctx, func() bool { return c.mustWait() || c.filterMark() != mark })
		end()
		receiving.Wait()
	}
}

// await reports whether a condition on the reply holds before ctx ends.
func (c *groupClaim) await(ctx context.Context, isMet func() bool) bool {
	for ctx.Err() == nil && !isMet() {
		select {
		case <-c.changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// run repeats the call until ctx ends. That cancels the call, which tells the broker that the consumer has stopped.
func (c *groupClaim) run(ctx context.Context) {
	request := &pb.ClaimGroupRequest{Topic: c.place.Topic, ConsumerGroup: c.place.Group}
	last := &pb.ClaimGroupReply{IdentifyAgain: true}
	var tokenTime time.Time
	for failures := 0; ctx.Err() == nil; {
		if last.IdentifyAgain && failures == 0 {
			c.looking.run(ctx, c.look)
		}
		if c.mark.isDue() {
			c.exchanging.run(ctx, c.mark.exchange)
		}
		found := c.found.Load()
		request.Database = found.database
		request.IsFresh = found.after.After(tokenTime)
		request.Token = last.Token
		request.FilterMark = c.mark.value()
		reply, err := c.call(ctx, request, failures)
		if err == nil {
			if !slices.Equal(reply.Token, last.Token) {
				tokenTime = time.Now()
			}
			c.logChange(last, reply)
			c.mark.learn(reply.FilterMark)
			last = reply
		}
		c.reply.Store(last)
		signal(c.changed)
		if (err == nil || !statusError(err).retryable) && !isClosed(c.answered) {
			close(c.answered)
		}
		request.WaitMs = uint32(claimWait.Milliseconds())
		switch {
		case err == nil:
			failures = 0
		case statusError(err).retryable:
			failures++
			sleep(ctx, backoff(failures+4, outagePauseMax))
		default:
			failures++
			sleep(ctx, jitter(refusedClaimPause))
		}
	}
}

// call asks the leader of the metadata shard. After a failure, any node may be the one that can pass a call on.
func (c *groupClaim) call(ctx context.Context, request *pb.ClaimGroupRequest, failures int) (*pb.ClaimGroupReply, error) {
	const metadataShard = 0
	b := c.db.client.broker
	at, hasLeader := b.view.Load().leaders[metadataShard]
	if !hasLeader || failures > 0 {
		addresses := b.addresses(0)
		at = target{addresses[failures%len(addresses)], true}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(request.WaitMs)*time.Millisecond+attemptTimeout)
	defer cancel()
	reply := &pb.ClaimGroupReply{}
	return reply, b.call(ctx, at, pb.Broker_ClaimGroup_FullMethodName, request, reply)
}

func (c *groupClaim) logChange(last, reply *pb.ClaimGroupReply) {
	log := c.db.client.log.With("topic", c.place.Topic, "group", c.place.Group)
	if reply.Problem != "" && reply.Problem != last.Problem {
		log.Error("tallymq: " + reply.Problem)
	} else if last.MustWait && !reply.MustWait {
		log.Info("tallymq: a group no longer waits")
	}
}

// look identifies the database.
func (c *groupClaim) look(ctx context.Context) {
	began := time.Now()
	if found := c.db.identify(ctx); found != nil {
		c.found.Store(&sighting{found, began})
	}
}

// backgroundCall is work in the database, of which one call runs at a time.
type backgroundCall struct {
	// ended is closed when the latest call has ended.
	ended chan struct{}
}

// run begins the work, unless its last call still runs. It waits at most lookWait, and the work goes on.
func (b *backgroundCall) run(ctx context.Context, work func(context.Context)) {
	if b.ended == nil || isClosed(b.ended) {
		ended := make(chan struct{})
		b.ended = ended
		go func() {
			defer close(ended)
			work(ctx)
		}()
	}
	select {
	case <-b.ended:
	case <-time.After(lookWait):
	case <-ctx.Done():
	}
}

// problem returns the text for Health, or "".
func (c *groupClaim) problem() string {
	name := fmt.Sprintf("the group %s on the topic %s", c.place.Group, c.place.Topic)
	switch reply := c.reply.Load(); {
	case reply.GetIsFilterLost():
		return name + " waits, because the cluster has lost a change of its filter; the log names the command"
	case reply.GetMustWait():
		return name + " waits, because it runs on another database; the log names both databases"
	case reply.GetProblem() != "":
		return name + " also runs on another database, and each gets only some of the messages; the log names both"
	}
	return ""
}

// identify returns the pool's database, or nil unless that answers as a primary.
func (db *database) identify(ctx context.Context) (found *pb.InboxDatabase) {
	// Without the table or the right to read it, the identity comes without heartbeats.
	_ = db.read(ctx, func(ctx context.Context, conn tables.Conn) error {
		// A handler may have left the connection in a tenant's schema.
		if err := conn.Probe(ctx, "tallymq_txn"); err != nil {
			return err
		}
		identity, err := conn.Identify(ctx)
		if err != nil {
			return err
		}
		found = db.describe(identity)
		servers, err := conn.LatestServers(ctx)
		for _, server := range servers {
			found.Servers = append(found.Servers,
				&pb.ServerHeartbeats{Row: server.Row, FirstTimeMs: server.FirstTimeMs, LastTimeMs: server.LastTimeMs})
		}
		return err
	})
	return found
}

func (db *database) describe(identity tables.Identity) *pb.InboxDatabase {
	stamp := identity.Stamp()
	id := stamp.OfServer().String()
	return &pb.InboxDatabase{Dialect: string(db.dialect), Name: identity.Name, Id: id, Instance: stamp.String()[len(id):]}
}

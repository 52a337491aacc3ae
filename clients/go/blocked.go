package tallymq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

const (
	blockedMax = 10_000
	// delayPerBlocked limits the delay of a few messages, whose tries cost little.
	delayPerBlocked = 4 * time.Second
	// blockedKept is how long after its delay a message still counts as blocked. Another consumer may have got it.
	blockedKept = 30 * time.Second
	// blockedLong is how long a message is blocked before that is a problem. The look-up of its blocker begins earlier.
	blockedLong      = 10 * time.Second
	lookUpAfter      = blockedLong - tables.LongWait
	lookUpInterval   = 15 * time.Second
	lookUpPause      = 250 * time.Millisecond
	blockersNamedMax = 5
	// waryTime is how long after a sign of a lost worker the wait is bounded on MySQL 8, where that is not free.
	waryTime = time.Minute
)

// blockedMessages has the messages of an inbox whose rows another session holds. Each goes back to the broker with a
// delay and keeps its attempt, so that other keys flow.
type blockedMessages struct {
	db    *database
	place tables.Inbox

	mu        sync.Mutex
	byID      map[ID]*block
	waryUntil time.Time
	lookedUp  time.Time
	// watched is the message whose blocker is being looked up, until its handler is called.
	watched ID
	warned  time.Time
	// named are the sessions in the latest warning.
	named []int64
}

// block is what is known of one blocked message.
type block struct {
	// since is when its first blocked try began, and until when its latest one ended.
	since, until time.Time
	expires      time.Time
	sessions     []int64
	// wasSuspect makes the block a problem from its first try, because the holder has outlasted a lease already.
	wasSuspect bool
}

func newBlockedMessages(db *database, place tables.Inbox) *blockedMessages {
	return &blockedMessages{db: db, place: place, byID: map[ID]*block{}}
}

// run calls try with the bound for a message. If that is blocked, it returns a postponement.
func (b *blockedMessages) run(ctx context.Context, m *Delivery, try func(tables.Bound) error) error {
	bound, known, looksUp := b.plan(m, time.Now())
	if looksUp {
		ctx, cancel := context.WithTimeout(ctx, tables.LongWait)
		defer cancel()
		go b.lookUp(ctx, m.ID, known)
	}
	err := try(bound)
	b.mu.Lock()
	if !errors.Is(err, tables.ErrBlocked) {
		delete(b.byID, m.ID)
		b.mu.Unlock()
		return err
	}
	now := time.Now()
	delay := b.add(m.ID, known, now)
	warning := b.dueWarning(now)
	b.mu.Unlock()
	if warning != "" {
		b.db.client.log.Warn("tallymq: " + warning)
	}
	return &verdict{cause: err, delay: delay, keepsAttempt: true}
}

// plan returns the bound of a try, what is known of its message, and whether to look for the blocker meanwhile.
func (b *blockedMessages) plan(m *Delivery, now time.Time) (bound tables.Bound, known *block, looksUp bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.dropExpired(now)
	// A consumer that starts may be the successor of a lost one.
	if b.waryUntil.IsZero() || m.batch.Suspect || m.Attempt > 1 || len(b.byID) > 0 {
		b.waryUntil = now.Add(waryTime)
	}
	// A saga's later phase may overtake an action whose worker is lost.
	isWary := now.Before(b.waryUntil) || m.participation != nil && m.participation.Phase != SagaAction
	bound = tables.Bound{Wait: tables.LongWait, SetsSession: isWary && b.db.lacksSetStatement.Load()}
	if known = b.byID[m.ID]; known == nil {
		known = &block{since: now, wasSuspect: m.batch.Suspect}
	}
	switch {
	case len(b.byID) == 0:
		// This try waits long anyway, so a look-up delays nothing.
		looksUp = known.wasSuspect && b.db.dialect != tables.SQLite
	case now.Sub(known.since) >= lookUpAfter && now.Sub(b.lookedUp) >= lookUpInterval:
		b.lookedUp = now
		looksUp = true
	default:
		// A lost machine blocks many messages, and each would otherwise take a worker for the whole wait.
		bound.Wait = tables.ShortWait
	}
	if looksUp {
		b.watched = m.ID
	}
	return bound, known, looksUp
}

// noteCall ends the look-up for a message that has got its rows.
func (b *blockedMessages) noteCall(id ID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.watched == id {
		b.watched = ID{}
	}
}

func (b *blockedMessages) isWatched(id ID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.watched == id
}

// lookUp asks the database who blocks a message, which it knows only during the wait. Without a free connection or the
// grants, the blocker stays unknown.
func (b *blockedMessages) lookUp(ctx context.Context, id ID, known *block) {
	var sessions []int64
	for len(sessions) == 0 && sleep(ctx, lookUpPause) && b.isWatched(id) {
		if err := b.db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
			sessions, err = conn.Blockers(ctx, !b.db.lacksSetStatement.Load())
			return err
		}); err != nil {
			break
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	known.sessions = sessions
}

// add records a blocked try, and returns the delay before the next. The caller holds b.mu.
func (b *blockedMessages) add(id ID, known *block, now time.Time) time.Duration {
	if b.byID[id] == nil && len(b.byID) == blockedMax {
		delete(b.byID, b.oldest())
	}
	b.byID[id] = known
	// Only time tells a short lock from a lost worker. So a key waits at most a third longer than its lock lasts.
	backoff := min(now.Sub(known.since)/3, time.Duration(len(b.byID))*delayPerBlocked)
	delay := min(max(time.Second, backoff), 30*time.Second)
	known.until = now
	known.expires = now.Add(delay + blockedKept)
	return delay
}

func (b *blockedMessages) oldest() ID {
	return slices.MinFunc(slices.Collect(maps.Keys(b.byID)), func(x, y ID) int {
		return b.byID[x].since.Compare(b.byID[y].since)
	})
}

func (b *blockedMessages) dropExpired(now time.Time) {
	maps.DeleteFunc(b.byID, func(_ ID, known *block) bool { return now.After(known.expires) })
}

// dueWarning returns the problem once a minute, and at once if it names a new session. The caller holds b.mu.
func (b *blockedMessages) dueWarning(now time.Time) string {
	problem, sessions := b.describe(now)
	hasNews := slices.ContainsFunc(sessions, func(id int64) bool { return !slices.Contains(b.named, id) })
	if problem == "" || !hasNews && now.Sub(b.warned) < time.Minute {
		return ""
	}
	b.warned = now
	b.named = sessions
	return problem
}

// problem returns "" unless a message has been blocked for long.
func (b *blockedMessages) problem() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	problem, _ := b.describe(time.Now())
	return problem
}

// describe returns the problem and the sessions that it names. The caller holds b.mu.
func (b *blockedMessages) describe(now time.Time) (problem string, sessions []int64) {
	b.dropExpired(now)
	isLasting := false
	for _, known := range b.byID {
		isLasting = isLasting || known.wasSuspect || known.until.Sub(known.since) >= blockedLong
		sessions = append(sessions, known.sessions...)
	}
	if !isLasting {
		return "", nil
	}
	slices.Sort(sessions)
	sessions = slices.Compact(sessions)
	sessions = sessions[:min(len(sessions), blockersNamedMax)]
	var cures []string
	for _, id := range sessions {
		cures = append(cures, fmt.Sprintf("If the client of session %d is gone, end it: %s", id, b.db.dialect.EndSession(id)))
	}
	if len(cures) == 0 {
		cures = []string{"To find the session, an administrator runs: " + b.db.dialect.FindSession()}
	}
	noun := "messages"
	if len(b.byID) == 1 {
		noun = "message"
	}
	return fmt.Sprintf("The consumer of %s, group %s, has %d blocked %s, the oldest for %.0f s. Another database session "+
		"holds their rows in TallyMQ's tables: a slow handler, or one whose machine is gone. They wait without using "+
		"attempts. %s", b.place.Topic, b.place.Group, len(b.byID), noun, now.Sub(b.byID[b.oldest()].since).Seconds(),
		strings.Join(cures, "; ")), sessions
}

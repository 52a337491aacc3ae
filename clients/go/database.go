package tallymq

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

const (
	// fenceIDsMax is the most ids that one transaction fences, since one locked id makes all of them wait.
	fenceIDsMax = 20
	// lockedMax is the number of locked ids after which the rest of a check stays undecided. Each costs a lock timeout.
	lockedMax = 3
	// formerMax is the most replaced servers that a process remembers.
	formerMax = 64
	// confirmedMax is the most markers that wait for deletion. Further ones are left to the sweep.
	confirmedMax = 50_000
	// deleteInterval is how long confirmed markers wait for deletion, unless they fill a statement sooner.
	deleteInterval = 10 * time.Second
	// sweepInterval is shorter than the hour for which the broker remembers a decision, so that a leftover marker is
	// found while the broker still knows its transaction.
	sweepInterval = 10 * time.Minute
	// sweepDelay keeps the first sweep out of the way of the program's start.
	sweepDelay = time.Second
	// leftAfter is the age at which a marker counts as left over. If its commit is still in flight, a sweep is harmless.
	leftAfter = time.Minute
	// sweptSpan is how far back a sweep looks from there. The broker has long forgotten older decisions.
	sweptSpan = 24 * time.Hour
	// A fence must outlive the longest database transaction, which could otherwise commit after its rollback.
	fenceKept = 7 * 24 * time.Hour
)

type beginFunc func(context.Context) (tables.Transaction, error)

// database is the part of a store that does not depend on the driver's types: checks, and the upkeep of the markers.
type database struct {
	client  *Client
	dialect tables.Dialect
	// beginOwn begins a transaction of the client's own, apart from those of the application.
	beginOwn beginFunc
	// beginRead does the same for work that only reads.
	beginRead beginFunc

	// home is the pool's database, as the last heartbeat found it. It is nil until open has succeeded.
	home atomic.Pointer[tables.Identity]
	// opening is held during the first heartbeat. Unlike a mutex, it lets a waiting caller leave when its ctx ends.
	opening chan struct{}
	// wakeBeat and wakeDelete run the heartbeat and deleteMarkers ahead of their intervals.
	wakeBeat   chan struct{}
	wakeDelete chan struct{}

	// lacksSetStatement is set on MySQL, as opposed to MariaDB.
	lacksSetStatement atomic.Bool
	// These are set once PostgreSQL has refused the settings, which handlers' transactions then go without.
	refusesKeepalives atomic.Bool
	refusesTCPTimeout atomic.Bool
	// forbidsSetConfig is set once PostgreSQL has refused that function. Handlers then have no bound and no keepalives.
	forbidsSetConfig atomic.Bool

	relay   relayWatch
	keeping keepingWatch

	mu sync.Mutex
	// former are the servers that this process has seen replaced, oldest first. Producers go on using such a stamp
	// until each has noticed the change, so it still counts as this database.
	former []tables.Stamp
	// deletable are the markers whose commits the broker has confirmed.
	deletable []string
}

// own runs work in a transaction of the client's own, and commits it.
func (db *database) own(ctx context.Context, work func(context.Context, tables.Conn) error) error {
	return db.transact(ctx, db.beginOwn, work)
}

// read is own for queries during which other transactions must be able to write.
func (db *database) read(ctx context.Context, work func(context.Context, tables.Conn) error) error {
	return db.transact(ctx, db.beginRead, work)
}

func (db *database) transact(ctx context.Context, begin beginFunc, work func(context.Context, tables.Conn) error) error {
	ctx, cancel := context.WithTimeout(db.client.config.Tracer.Suppress(ctx), db.client.config.Timeout)
	defer cancel()
	tx, err := begin(ctx)
	if err != nil {
		return db.dialect.Explain(err)
	}
	defer db.rollBack(ctx, tx) // After a commit, this changes nothing.
	if err := work(ctx, tables.Conn{Dialect: db.dialect, Querier: tx}); err != nil {
		discardIfReadOnly(tx, err)
		return db.dialect.Explain(err)
	}
	return tx.Commit(ctx)
}

// keepalives returns the settings for a handler's transaction.
func (db *database) keepalives() tables.Keepalives {
	if db.dialect != tables.PostgreSQL || db.refusesKeepalives.Load() {
		return ""
	}
	config := &db.client.config
	timeout := config.DatabaseTCPTimeout
	if db.refusesTCPTimeout.Load() {
		timeout = 0
	}
	return tables.NewKeepalives(!config.DisableDatabaseKeepalive, timeout)
}

// noteRefusal reports whether a transaction has failed because of its settings. Later ones then go without.
func (db *database) noteRefusal(sent tables.Conn, err error) bool {
	if sent.Bound.Wait > 0 && tables.ForbidsSetConfig(err) {
		if !db.forbidsSetConfig.Swap(true) {
			db.client.log.Warn("tallymq: The database's account may not call set_config, so a lost worker's locks can " +
				"stop the handlers for hours. Grant it EXECUTE on that function, and restart.")
		}
		return true
	}
	if sent.Keepalives.AreRefusedBy(err, "tcp_user_timeout") {
		// The keepalives may still work, so this is no reason for a warning.
		if !db.refusesTCPTimeout.Swap(true) {
			db.client.log.Info("tallymq: The database refuses tcp_user_timeout, so handlers run without it", "error", err)
		}
		return true
	}
	if !sent.Keepalives.AreRefusedBy(err, "tcp_") {
		return false
	}
	if !db.refusesKeepalives.Swap(true) {
		db.client.log.Warn("tallymq: The database refuses TCP keepalive settings, so it may keep the locks of a lost "+
			"worker for hours", "error", err)
	}
	return true
}

// discardIfReadOnly keeps a connection out of the pool if it may lead to an old primary. The next one looks up the
// database's name again.
func discardIfReadOnly(tx tables.Transaction, failure error) {
	if tables.IsReadOnly(failure) {
		tx.Discard()
	}
}

// rollBack rolls back even if ctx has ended, and reports whether the connection was broken.
func (db *database) rollBack(ctx context.Context, tx tables.Transaction) (isLost bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), attemptTimeout)
	defer cancel()
	return tx.Rollback(ctx) != nil
}

// open identifies the database, and starts to answer checks and to clean up. It is called before a transaction takes
// its connection, so that a pool of one connection suffices.
func (db *database) open(ctx context.Context) error {
	if db.home.Load() != nil {
		return nil
	}
	select {
	case db.opening <- struct{}{}:
		defer func() { <-db.opening }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if db.home.Load() != nil {
		return nil // Another caller has opened it meanwhile.
	}
	if err := db.requireKeys(ctx, "tallymq_txn"); err != nil {
		return explain(err)
	}
	if err := db.heartbeat(ctx); err != nil {
		return explain(err)
	}
	db.client.answerChecks()
	db.every("recording the database's heartbeat", tables.HeartbeatInterval, tables.HeartbeatInterval, db.wakeBeat, db.heartbeat)
	db.every("deleting markers", deleteInterval, deleteInterval, db.wakeDelete, db.deleteMarkers)
	db.every("looking for kept rows", keepingLookInterval, keepingLookInterval, nil, db.lookForKeeping)
	after := "" // The id at which the next sweep of markers continues.
	db.every("sweeping old markers and fences", sweepDelay, sweepInterval, nil, func(ctx context.Context) error {
		return errors.Join(db.sweepFences(ctx), db.sweepMarkers(ctx, &after))
	})
	return nil
}

// requireKeys refuses tables that lack their primary keys, in the one dialect whose statements cannot do that.
func (db *database) requireKeys(ctx context.Context, names ...string) error {
	if db.dialect != tables.MySQL {
		return nil
	}
	return db.own(ctx, func(ctx context.Context, conn tables.Conn) error {
		for _, name := range names {
			if err := conn.RequireKey(ctx, name); err != nil {
				return err
			}
		}
		return nil
	})
}

// explain adds the remedy to an error that is due to a missing table, key or right.
func explain(err error) error {
	switch {
	case tables.IsMissingTable(err):
		return fmt.Errorf("tallymq: a table is missing; call Store.Migrate or run `tallymq migrate`: %w", err)
	case tables.IsKeyMissing(err):
		return fmt.Errorf("%w; give each tallymq_ table the primary key that it was created with, and partition it only "+
			"by a hash of that key's columns: %w", tables.ErrKey, err)
	case tables.IsForbidden(err):
		return fmt.Errorf("tallymq: grant SELECT, INSERT, UPDATE and DELETE on the tallymq_ tables: %w", err)
	}
	return err
}

// every runs upkeep in the background: after a first pause, then at an interval, and whenever it is woken.
func (db *database) every(name string, pause, interval time.Duration, wake chan struct{}, work func(context.Context) error) {
	ctx := db.client.alive
	db.client.background(func() {
		for {
			select {
			case <-time.After(jitter(pause)):
			case <-wake:
			case <-ctx.Done():
				return
			}
			if ctx.Err() != nil {
				return // A select chooses at random if the timer or wake is ready too.
			}
			pause = interval
			err := work(ctx)
			db.client.loops.note(name, explain(err), time.Now())
			if err != nil {
				db.client.logRarely(slog.LevelWarn, "", "tallymq: the upkeep of the tables failed, and will be "+
					"repeated", "error", explain(err))
				// Retry within a minute. But wait a second in any case, since wake may fire with every transaction.
				pause = min(interval, tables.HeartbeatInterval)
				sleep(ctx, time.Second)
			}
		}
	})
}

// heartbeat records that the pool's server is the primary now.
func (db *database) heartbeat(ctx context.Context) error {
	var found tables.Identity
	err := db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		if err := conn.Probe(ctx, "tallymq_txn"); err != nil {
			return err
		}
		if found, err = conn.Identify(ctx); err != nil {
			return err
		}
		return conn.Heartbeat(ctx, found.Stamp())
	})
	// With a name, the probe of tallymq_txn has passed, so the error is about tallymq_relay. Transactions work without it.
	if found.Name != "" && (tables.IsMissingTable(err) || tables.IsForbidden(err)) {
		db.client.logRarely(slog.LevelWarn, "", "tallymq: tallymq_relay cannot be written, so transactions that a "+
			"restart or failover of the database aborts may stay in doubt", "error", err)
	} else if err != nil {
		return err
	}
	before := db.home.Swap(&found)
	// The same database on another server or instance means a restart or a failover.
	if before != nil && before.Name == found.Name && before.Stamp() != found.Stamp() {
		db.mu.Lock()
		defer db.mu.Unlock()
		// Other clients may have named that server without its instance.
		db.former = append(db.former, before.Stamp(), before.Stamp().OfServer())
		db.former = db.former[max(0, len(db.former)-formerMax):]
	}
	return nil
}

// stampOf returns the stamp for the messages of a transaction whose database has this key. An unchanged key saves
// the queries of Identify. SQLite has no key.
func (db *database) stampOf(ctx context.Context, conn tables.Conn, key string) (tables.Stamp, error) {
	home := db.home.Load()
	if key != "" && key == home.Key {
		return home.Stamp(), nil
	}
	found, err := conn.Identify(ctx)
	if err != nil {
		return tables.Stamp{}, err
	}
	if found != *home {
		signal(db.wakeBeat) // The database may have restarted or failed over.
	}
	if found.Name != home.Name {
		return tables.Stamp{}, fmt.Errorf("tallymq: the transaction finds tallymq_txn in %s, but checks look in %s, so "+
			"it cannot commit; keep the tallymq_ tables out of tenants' schemas", found.Name, home.Name)
	}
	return found.Stamp(), nil
}

// resolve returns the decisions that the marker table gives for half messages with one stamp, by their ids. A marker
// proves a commit in any database. A missing marker proves a rollback only in the database that the messages name,
// and only once a fence has taken its place.
func (db *database) resolve(ctx context.Context, named tables.Stamp, preparedMs int64, halves []*Half) map[string]Decision {
	decisions := map[string]Decision{}
	// The decisions from before an error stand. The broker checks the other messages again.
	var failure error
	defer func() { db.client.loops.note("answering transaction checks", explain(failure), time.Now()) }()
	failed := func(err error) map[string]Decision {
		failure = err
		db.client.logRarely(slog.LevelWarn, "", "tallymq: a check failed in the database, and will be repeated",
			"error", explain(err))
		return decisions
	}
	var ids []string
	for _, half := range halves {
		ids = append(ids, half.id.String())
	}
	for chunk := range slices.Chunk(ids, tables.IDsMax) {
		marked, err := db.markers(ctx, chunk)
		if err != nil {
			return failed(err)
		}
		for _, id := range marked {
			decisions[id] = Commit
		}
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return decisions[id] == Commit })
	if named.Database == 0 && len(ids) > 0 {
		// It comes from the simple API, or a Python transaction that has a check function. Its marker
		// may be in any database.
		db.client.logRarely(slog.LevelWarn, "", "tallymq: a half message names no database and has no marker here, so "+
			"it waits for a client of the kind that prepared it", "id", ids[0])
		return decisions
	}
	// A queue of work: a chunk that meets a lock returns to its end as single ids, so that the others get decided.
	chunks := slices.Collect(slices.Chunk(ids, fenceIDsMax))
	for locked := 0; len(chunks) > 0 && locked < lockedMax; {
		chunk := chunks[0]
		chunks = chunks[1:]
		states, isForeign, err := db.fence(ctx, named, preparedMs, chunk)
		switch {
		case isForeign:
			db.client.logRarely(slog.LevelError, named.String(), "tallymq: a transaction ran in another database, "+
				"and waits for a client of that one; give each database and each copy its own service name",
				"id", chunk[0], "service", db.client.config.Service,
				"if_this_database_replaced_it", "tallymq transaction adopt "+named.String()+" DATABASE_URL")
			return decisions
		case tables.IsLocked(err) && len(chunk) > 1:
			chunks = slices.AppendSeq(chunks, slices.Chunk(chunk, 1))
		case tables.IsLocked(err):
			locked++ // The transaction is still committing.
		case err != nil:
			return failed(err)
		default:
			for id, state := range states {
				decisions[id] = decisionOf(state)
			}
		}
	}
	return decisions
}

// decisionOf returns what a row proves after an attempt to fence. It is a marker if the transaction has committed
// since the first look.
func decisionOf(state tables.State) Decision {
	switch state {
	case tables.Marker:
		return Commit
	case tables.Fence:
		return Rollback
	}
	return Undecided
}

// markers returns the ids that have a marker which a failover cannot lose.
func (db *database) markers(ctx context.Context, ids []string) (marked []string, err error) {
	err = db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		marked, err = conn.Markers(ctx, ids)
		return err
	})
	return marked, err
}

// fence fences transactions unless they ran in another database. One transaction does both, so that the fence is
// written to the server that was examined.
func (db *database) fence(ctx context.Context, named tables.Stamp, preparedMs int64, ids []string) (states map[string]tables.State, isForeign bool, err error) {
	db.mu.Lock()
	isFormer := slices.Contains(db.former, named)
	db.mu.Unlock()
	err = db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		if !isFormer {
			own, err := conn.Identify(ctx)
			if err != nil {
				return err
			}
			holds, err := conn.Holds(ctx, own.Stamp(), named, preparedMs)
			if err != nil {
				return err
			}
			if !holds {
				isForeign = true
				return conn.NoteForeign(ctx, db.client.config.Service, named)
			}
		}
		states, err = conn.Fence(ctx, ids)
		return err
	})
	return states, isForeign, err
}

// confirmed queues a marker for deletion. Without the marker, a check would roll back a committed transaction, so the
// broker must have confirmed the commit.
func (db *database) confirmed(id ID) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if len(db.deletable) < confirmedMax {
		db.deletable = append(db.deletable, id.String())
	}
	if len(db.deletable) >= tables.IDsMax {
		signal(db.wakeDelete)
	}
}

// deleteMarkers deletes the confirmed markers. After an error, the rest wait for the next time.
func (db *database) deleteMarkers(ctx context.Context) error {
	db.mu.Lock()
	ids := db.deletable
	db.deletable = nil
	db.mu.Unlock()
	for len(ids) > 0 {
		chunk := ids[:min(len(ids), tables.IDsMax)]
		err := db.own(ctx, func(ctx context.Context, conn tables.Conn) error { return conn.Delete(ctx, tables.Marker, chunk) })
		if err != nil {
			db.mu.Lock()
			defer db.mu.Unlock()
			// More may have been confirmed meanwhile. Those beyond the limit are left to the sweep.
			waiting := append(ids, db.deletable...)
			db.deletable = waiting[:min(len(waiting), confirmedMax)]
			return err
		}
		ids = ids[len(chunk):]
	}
	return nil
}

// sweepFences deletes the fences that are old by the database's clock, which also dated them.
func (db *database) sweepFences(ctx context.Context) error {
	// Each page has a transaction of its own, and so its own timeout.
	after := ""
	for isDone := false; !isDone; {
		err := db.own(ctx, func(ctx context.Context, conn tables.Conn) error {
			nowMs, err := conn.ClockMs(ctx)
			if err != nil {
				return err
			}
			const sinceMs = 0
			page, err := conn.Old(ctx, tables.Fence, after, sinceMs, nowMs-fenceKept.Milliseconds())
			if len(page) == 0 {
				isDone = true
				return err
			}
			after = page[len(page)-1]
			return conn.Delete(ctx, tables.Fence, page)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// sweepMarkers resolves one page of the markers that dead processes have left: those that are a minute to a day old.
// A marker that the broker does not know stays, and does no harm.
func (db *database) sweepMarkers(ctx context.Context, after *string) error {
	var page []string
	// Unlike a fence, a marker is dated by the broker's clock.
	beforeMs := db.client.broker.nowMs() - leftAfter.Milliseconds()
	sinceMs := beforeMs - sweptSpan.Milliseconds()
	if err := db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
		page, err = conn.Old(ctx, tables.Marker, *after, sinceMs, beforeMs)
		return err
	}); err != nil {
		return err
	}
	for _, text := range page {
		if raw, err := hex.DecodeString(text); err == nil && len(raw) == len(ID{}) {
			if err := db.sweepMarker(ctx, ID(raw)); err != nil {
				return err
			}
		}
		*after = text
	}
	if len(page) < tables.IDsMax {
		*after = "" // That was the last page, so the next sweep starts over.
	}
	return nil
}

// sweepMarker asks the broker about a leftover marker, and queues it for deletion if the commit is known there.
func (db *database) sweepMarker(ctx context.Context, id ID) error {
	var reply pb.GetTransactionReply
	err := db.client.broker.callAny(ctx, pb.Admin_GetTransaction_FullMethodName,
		&pb.GetTransactionRequest{TransactionId: id[:]}, &reply)
	found := reply.GetTransaction()
	switch {
	case errors.Is(err, &Error{Name: "UNKNOWN_TRANSACTION"}) || errors.Is(err, &Error{Name: "PERMISSION_DENIED"}):
		// Nothing confirms the commit, so the marker stays.
	case err != nil:
		return err
	case found.GetProducerGroup() != db.client.config.Service: // Another service shares the database.
	case found.State == pb.TransactionState_TRANSACTION_STATE_COMMITTED:
		db.confirmed(id)
	case found.State == pb.TransactionState_TRANSACTION_STATE_ROLLED_BACK:
		db.client.log.Error("tallymq: the database and the cluster disagree about a transaction",
			"id", id, "committed_in_database", true)
	}
	// A transaction that is still in doubt gets a check, which finds the marker.
	return nil
}

package tallymq

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

// A message that was skipped, purged or filtered has no inbox row. If it returned by itself, it would be applied after
// later messages of its key. Each delivery tells up to when the group has passed over messages of its queue. The inbox
// stores that skip horizon, because a restore may take it from the cluster. See clients/writing-a-client.md.

// skipHorizonsCached is less than a restore or a failover takes.
const skipHorizonsCached = 2 * time.Second

// The broker recognizes the first two words.
var errSkippedBefore = errors.New("skipped before: the group has passed over messages of its time, and may have " +
	"applied later ones of its key")

// skipHorizons is the last reading of an inbox's skip horizons.
type skipHorizons struct {
	mu      sync.Mutex
	byQueue tables.SkipHorizons
	read    time.Time
}

// returningMs returns the time by which a skip horizon judges the message, or 0 if none does.
func (m *Delivery) returningMs() int64 {
	batch := m.batch
	if m.FencingToken == 0 || batch.ReplayEpoch != 0 || batch.Records.Records[m.number].ResentByHand {
		return 0
	}
	// The cluster knows what the group has skipped of the messages before its own horizon, and still delivers this one.
	isWanted := batch.VisibleTimeMs <= batch.SkipHorizonTimeMs
	if batch.InheritedTimeMs != 0 && !isWanted {
		return cmp.Or(m.firstCopyMs, batch.VisibleTimeMs)
	}
	return m.firstCopyMs
}

// isSkipped stores a delivery's horizon, and reports whether the group has passed over the message unless the inbox has
// it. This precedes the handler's transaction, in which it would take MySQL's snapshot and hold up the queue.
func (in *inbox[Tx]) isSkipped(ctx context.Context, m *Delivery) (bool, error) {
	queue := int64(m.Queue)
	source := int64(m.batch.SkipHorizonSource)
	returningMs := m.returningMs()
	if returningMs != 0 && returningMs <= m.batch.FilterHorizonTimeMs {
		return true, nil
	}
	if returningMs == 0 && m.batch.SkipHorizonTimeMs == 0 {
		return false, nil
	}
	in.skips.mu.Lock()
	byQueue, read := in.skips.byQueue, in.skips.read
	in.skips.mu.Unlock()
	isNews := m.batch.SkipHorizonTimeMs > byQueue[queue][source]
	if isNews || returningMs != 0 && time.Since(read) >= skipHorizonsCached {
		err := in.store.db.own(ctx, func(ctx context.Context, conn tables.Conn) (err error) {
			if isNews {
				nowMs := in.store.client.broker.nowMs()
				err = conn.StoreSkipHorizon(ctx, in.place, queue, source, m.batch.SkipHorizonTimeMs, nowMs)
			}
			if err == nil {
				byQueue, err = conn.SkipHorizons(ctx, in.place)
			}
			return err
		})
		if err != nil {
			return false, err
		}
		in.skips.mu.Lock()
		in.skips.byQueue, in.skips.read = byQueue, time.Now()
		in.skips.mu.Unlock()
	}
	if returningMs == 0 {
		return false, nil
	}
	// This cluster's own horizons span the time that it has lost, so they do not stop what a shipper sends again.
	mayBeLost := source != 0 && m.batch.Records.Records[m.number].MayBeLost
	for other, horizonMs := range byQueue[queue] {
		if returningMs <= horizonMs && (!mayBeLost || other != source) {
			return true, nil
		}
	}
	return false, nil
}

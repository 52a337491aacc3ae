package tallymq

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"tallymq.example/tallymq/internal/tables"
)

const (
	// keepingLookInterval is the longest time from the first half message to a look, and between looks during a problem.
	keepingLookInterval = 15 * time.Second
	// keepingIdleInterval is the pause after a look that has found nothing. Most groups never keep their rows.
	keepingIdleInterval = 10 * time.Minute
)

// keepingWatch notices that this process sends half messages, although its producer group keeps its sent rows.
type keepingWatch struct {
	// hasSent is false in a process that only receives, or only writes to the outbox.
	hasSent  atomic.Bool
	isUnkept atomic.Bool
	// idleUntil belongs to the loop.
	idleUntil time.Time
}

// lookForKeeping never fails, because half messages need neither tallymq_keeping nor a right to it.
func (db *database) lookForKeeping(ctx context.Context) error {
	w := &db.keeping
	if !w.hasSent.Load() || time.Now().Before(w.idleUntil) {
		return nil
	}
	err := db.read(ctx, func(ctx context.Context, conn tables.Conn) error {
		isKeeping, err := conn.IsKeeping(ctx, db.client.config.Service)
		if err == nil {
			w.isUnkept.Store(isKeeping)
		}
		return err
	})
	if err != nil {
		db.client.log.Debug("tallymq: tallymq_keeping cannot be read", "error", err)
	}
	if problem := db.unkeptProblem(); problem != "" {
		db.client.logRarely(slog.LevelError, "", "tallymq: "+problem)
	} else {
		w.idleUntil = time.Now().Add(keepingIdleInterval)
	}
	return nil
}

// unkeptProblem returns "" unless the latest look has found that the group keeps its sent rows.
func (db *database) unkeptProblem() string {
	if !db.keeping.isUnkept.Load() {
		return ""
	}
	return fmt.Sprintf("producer group %s keeps its sent rows, but this process sends half messages, which leave no "+
		"copy; a restore of the cluster would lose them; set Config.Relay here, or run the relay with --keep-sent off",
		db.client.config.Service)
}

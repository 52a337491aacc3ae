package tallymq

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWorkersTakeTurnsUntilAReadOnlySpellEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const workers = 100
		var spell readOnlySpell
		var tries atomic.Int64
		for range workers {
			go func() {
				spell.awaitTurn(t.Context())
				tries.Add(1)
			}()
		}
		time.Sleep(20 * time.Second) // The time is virtual.
		if got := tries.Load(); got != 27 {
			t.Errorf("%d workers have tried in 20 s", got)
		}
		spell.end()
		synctest.Wait()
		if got := tries.Load(); got != workers {
			t.Errorf("only %d workers have tried after the spell", got)
		}
	})
}

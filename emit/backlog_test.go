package emit

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"penstock/internal/delivery"

	"github.com/stretchr/testify/require"
)

// The test uses on_unresolved: dead_letter. While the destination is down, the oldest events become dead letters until
// the backlog is within its limit. The rest waits, and is delivered when the destination is back.
func TestExcessBacklogBecomesDeadLettersOldestFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		var down atomic.Bool
		down.Store(true)
		w.deliver = func(_ context.Context, _ *Batch) Result {
			if down.Load() {
				return transient()
			}
			return Result{OK: true, Status: 200}
		}
		for range 400 {
			w.add(1)
		}
		cfg := config()
		cfg.MemoryBytes = 4096 // so that most are read again before they are written
		cfg.Overfull = func() bool {
			w.mu.Lock()
			defer w.mu.Unlock()
			return 400-len(w.resolved) > 100
		}
		stop := w.start(cfg)
		time.Sleep(time.Minute)
		synctest.Wait()
		w.mu.Lock()
		dead := len(w.letters)
		oldest := uint64(0)
		for _, l := range w.letters {
			require.Equal(t, causeBacklog, l.Cause)
			require.Equal(t, delivery.ClassTransient, l.Class)
			require.NotEmpty(t, l.Reason)
			if l.Attempts == 0 { // the others were probes, which are the newest events
				oldest = max(oldest, l.Seq)
			}
		}
		w.mu.Unlock()
		require.GreaterOrEqual(t, dead, 300)
		require.LessOrEqual(t, dead, 300+cfg.Emitter.Concurrency+64, "no more than are under way at once")
		require.LessOrEqual(t, oldest, uint64(dead+2*cfg.Emitter.Concurrency), "about the oldest")
		down.Store(false)
		time.Sleep(20 * time.Minute)
		synctest.Wait()
		require.NoError(t, stop())
		delivered := 0
		for _, k := range w.resolved {
			if k == delivery.Delivered {
				delivered++
			}
		}
		require.Equal(t, 400, delivered+dead)
		require.Len(t, w.letters, dead, "no event of a working destination is given up")
	})
}

func TestABacklogOfADestinationThatWorksIsLeftAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		for range 50 {
			w.add(1)
		}
		w.deliver = func(_ context.Context, c *Batch) Result {
			time.Sleep(time.Second)
			if c.First == 1 && len(w.sent(c.ID)) == 1 {
				return transient()
			}
			return Result{OK: true, Status: 200}
		}
		cfg := config()
		cfg.Emitter.Concurrency = 1
		cfg.Overfull = func() bool { return true }
		stop := w.start(cfg)
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		require.NoError(t, stop())
		require.Empty(t, w.letters)
	})
}

func TestABacklogThatTheVolumeRejectsIsDeliveredAfterTheOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, back := newHarness(t), time.Now().Add(time.Minute)
		w.write = func() error { return errors.New("full") }
		w.deliver = func(context.Context, *Batch) Result {
			if time.Now().Before(back) {
				return transient()
			}
			return Result{OK: true, Status: 200}
		}
		for range 100 {
			w.add(1)
		}
		cfg := config()
		cfg.Overfull = func() bool { return true }
		stop := w.start(cfg)
		time.Sleep(10 * time.Minute)
		require.NoError(t, stop())
		require.Len(t, w.resolved, 100)
	})
}

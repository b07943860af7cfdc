package emit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// Nothing wakes the emitter when these obstacles end, so it has to poll. Each ends at 1210 ms, and the event must go out at
// the next poll.
func TestAnEmitterSendsSoonAfterAnObstacleEndsWithoutASignal(t *testing.T) {
	for name, obstruct := range map[string]func(*harness, *target.Target, *atomic.Bool) (end func()){
		"an epoch that seems over": func(_ *harness, _ *target.Target, moved *atomic.Bool) func() {
			moved.Store(true)
			return func() { moved.Store(false) }
		},
		"a replay has the slot": func(_ *harness, to *target.Target, _ *atomic.Bool) func() {
			permit, _ := to.Admit(time.Now(), target.Request{Kind: target.Job})
			return func() { permit.End(time.Now(), target.Sent{}) }
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			moved := new(atomic.Bool)
			cfg.Emitter.Concurrency = 1
			cfg.Fenced = moved.Load
			to := w.target(cfg)

			time.AfterFunc(1210*time.Millisecond, obstruct(w, to, moved))
			w.addEvent()
			stop := w.startTo(cfg, to)
			time.Sleep(3 * time.Second)
			stopCleanly(t, stop)

			// The emitter polls every 50 ms.
			require.Equal(t, inMillis(1250), w.sendTimes(), name)
			require.Equal(t, []string{"send c1", "delivered 1-1"}, w.steps(), name)
		})
	}
}

func TestAnEmitterNoticesEveryLossOfItsLeaseAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.control = NewControl()
		cfg := config()
		cfg.Pending = func() uint64 { return 1 } // An idle emitter does not watch its lease.
		defer stopCleanly(t, w.start(cfg))

		// Every call makes the emitter check its lease, so keep the runner and inspect it while it is blocked.
		var run *runner
		require.NoError(t, w.control.call(t.Context(), func(r *runner) { run = r }))
		leaseLost := func() (lost bool) {
			synctest.Wait()
			w.locked(func() { lost = run.leaseLost })
			return lost
		}

		// The first loss is so short that the lease is back before the emitter looks.
		synctest.Wait()
		w.locked(func() {
			close(w.lost)
			w.lost = make(chan struct{})
		})

		// No time passes, so no timer can wake the emitter.
		for range 3 {
			require.False(t, leaseLost())

			w.setLease(false)
			require.True(t, leaseLost())

			w.setLease(true)
		}
	})
}

// lingering stands in for each dependency of a Run. Its calls end some time after their contexts.
type lingering struct {
	*harness
	slow    string
	running atomic.Int32
}

func (l *lingering) linger(ctx context.Context, call string) error {
	if call == l.slow {
		defer l.running.Add(-1)
		l.running.Add(1)
		<-ctx.Done()
		time.Sleep(time.Second)
	}
	return ctx.Err()
}

func (l *lingering) Write(ctx context.Context, _ []DeadLetter) error { return l.linger(ctx, "write") }

func (l *lingering) Propose(ctx context.Context, _ []Outcome) error {
	if err := l.linger(ctx, "propose"); err != nil {
		return err
	}
	return ErrStaleEpoch
}

func (l *lingering) Deliver(ctx context.Context, b *Batch) Result {
	if b.First == 2 {
		_ = l.linger(ctx, "send")
	}
	return Result{OK: b.First == 1, Class: delivery.ClassPermanent}
}

func TestARunCancelsItsCallsAndReturnsAsSoonAsTheyHaveEnded(t *testing.T) {
	// A slow call returns a second after it is cancelled. A send or a write is cancelled at 50 ms, when the first proposal
	// finds the epoch stale. A proposal is cancelled when the drain ends, 9 s after the stop at 500 ms.
	for slow, took := range map[string]time.Duration{"send": 1050, "write": 1050, "propose": 10_500} {
		synctest.Test(t, func(t *testing.T) {
			l := &lingering{harness: newHarness(t), slow: slow}
			l.addEvent()
			l.addEvent()

			ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
			defer cancel()
			require.Error(t, Run(ctx, config(), Deps{Source: l, Proposer: l, DeadLetters: l, Lease: l, Target: NewTarget(config(), l, l, nil)}))

			require.Zero(t, l.running.Load(), slow)
			require.Equal(t, took*time.Millisecond, time.Since(l.began), slow)
		})
	}
}

package emit

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// addDue cuts a batch whose events are accepted now, and are due after a delay.
func (w *harness) addDue(delay time.Duration, n int, keys ...uint64) {
	w.set(func() {
		first := uint64(1)
		if k := len(w.batches); k > 0 {
			first = w.batches[k-1].Last + 1
		}
		b := Batch{ID: fmt.Sprint("c", first), First: first, Last: first + uint64(n) - 1}
		for i := range n {
			d := Delivery{Seq: first + uint64(i), Accepted: time.Now().UnixNano(), Due: time.Now().Add(delay).UnixNano()}
			if len(keys) > 0 {
				d.OrderKey = keys[i%len(keys)]
			}
			b.Deliveries = append(b.Deliveries, d)
		}
		w.batches = append(w.batches, b)
		w.notify()
	})
}

func (w *harness) withState(cfg Config) Config {
	cfg.Resolved = func(first, last uint64) bool {
		for seq := first; seq <= last; seq++ {
			if w.kind(seq) == 0 {
				return false
			}
		}
		return true
	}
	cfg.Pending = func() (n uint64) {
		w.set(func() { n = w.batches[len(w.batches)-1].Last - uint64(len(w.resolved)) })
		return n
	}
	return cfg
}

func TestDelaysOfThirtyDaysEndOnTimeThroughChangesOfTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events, day = 2000, 24 * time.Hour
		w, random := newHarness(t), rand.New(rand.NewPCG(1, 2))
		due := map[string]time.Duration{"c1": spec.MaxDelay}
		w.addDue(spec.MaxDelay, 1)
		for seq := 2; seq <= events; seq++ {
			delay := time.Duration(random.Int64N(int64(spec.MaxDelay)))
			due[fmt.Sprint("c", seq)] = delay
			w.addDue(delay, 1)
		}
		for range 10 {
			stop := w.start(w.withState(config()))
			time.Sleep(3*day + time.Second)
			noError(t, stop)
		}
		require.Len(t, w.sends, events)
		for _, s := range w.sends {
			require.Equal(t, due[s.id], s.at, s.id)
		}
	})
}

func TestADelayedEventIsOnTimeIfTheClustersTimeRunsFastOrSlow(t *testing.T) {
	for _, drift := range []time.Duration{250, -250} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Now = func() time.Time { return time.Now().Add(time.Since(w.began) / drift) }
			w.addDue(24*time.Hour, 1)
			defer noError(t, w.start(w.withState(cfg)))
			time.Sleep(25 * time.Hour)
			at := w.sent("c1")[0]
			late := at + at/drift - 24*time.Hour
			require.True(t, late >= 0 && late < 10*time.Millisecond, late)
		})
	}
}

func TestADeliverAtWaitsForTheWallClockUnlessThatIsFarBehind(t *testing.T) {
	for ahead, want := range map[time.Duration]time.Duration{
		time.Second: time.Hour, -time.Second: time.Hour + time.Second, time.Minute: time.Hour - time.Minute,
	} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Emitter.DeliverAt = "data.at"
			cfg.Now = func() time.Time { return time.Now().Add(ahead) }
			w.addDue(time.Hour, 1)
			defer noError(t, w.start(w.withState(cfg)))
			time.Sleep(2 * time.Hour)
			require.Equal(t, []time.Duration{want + clockMargin}, w.sent("c1"), "the cluster's time is %v ahead", ahead)
		})
	}
}

func TestAnEmitterWithOnlyDelayedEventsWakesOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, polls := newHarness(t), 0
		for range 100 {
			w.addDue(24*time.Hour, 1)
		}
		cfg := w.withState(config())
		cfg.Accepted = func() <-chan struct{} {
			w.set(func() { polls++ })
			return nil
		}
		w.control = NewControl()
		defer noError(t, w.start(cfg))
		time.Sleep(time.Hour)
		w.set(func() { require.InDelta(t, 60, polls, 5) })
		s, err := w.control.Status(t.Context())
		require.NoError(t, err)
		require.Equal(t, 100, s.Delayed)
		require.Zero(t, s.Oldest)
	})
}

func TestADelayedBatchKeepsItsIDItsEventsAndTheOrderOfAllItsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order = spec.OrderKey
		w.deliver = func(_ context.Context, b *Batch) Result {
			if b.First == 1 && b.Prior.Attempts == 0 {
				return transient()
			}
			return Result{OK: true}
		}
		w.addDue(time.Hour, 3, 1, 2)
		w.addDue(time.Hour, 1, 2)
		defer noError(t, w.start(cfg))
		time.Sleep(2 * time.Hour)
		w.set(func() {
			require.Equal(t, []send{
				{"c1", []uint64{1, 2, 3}, time.Hour}, {"c1", []uint64{1, 2, 3}, time.Hour + time.Second}, {"c4", []uint64{4}, time.Hour + time.Second},
			}, w.sends)
		})
	})
}

func TestAnAtMostOnceAttemptIsAnnouncedOnlyWhenItIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Semantics = spec.AtMostOnce
		w.addDue(time.Hour, 1)
		stop := w.start(cfg)
		time.Sleep(time.Minute)
		noError(t, stop)
		require.Empty(t, w.events())
		defer noError(t, w.start(cfg))
		time.Sleep(time.Hour)
		require.Equal(t, delivery.Delivered, w.kind(1))
	})
}

func TestTheTTLOfAnEventThatFallsDueInAnOutageBeginsThen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = result(transient())
		for range 50 {
			w.addDue(2*time.Hour, 1)
		}
		cfg := w.withState(config())
		cfg.Emitter.DeliverAt = "data.at"
		defer noError(t, w.start(cfg))
		for time.Since(w.began) < 2*time.Hour+25*time.Minute {
			w.add(1) // these keep the breaker open
			time.Sleep(20 * time.Second)
		}
		require.Equal(t, delivery.Dead, w.kind(51))
		for seq := range uint64(50) {
			require.Zero(t, w.kind(seq+1), seq)
		}
		time.Sleep(15 * time.Minute)
		require.Equal(t, delivery.Dead, w.kind(50))
	})
}

func TestOverdueEventsKeepTheRateAndAreAsOldAsTheirDueTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		require.NoError(t, cfg.Emitter.Rate.UnmarshalJSON([]byte(`"1/s"`)))
		for range 500 {
			w.addDue(time.Hour, 1)
		}
		w.control = NewControl()
		defer noError(t, w.start(cfg))
		time.Sleep(time.Hour + 100*time.Second)
		require.InDelta(t, 100, len(w.order()), 3)
		s, err := w.control.Status(t.Context())
		require.NoError(t, err)
		require.Zero(t, s.Delayed)
		require.Equal(t, time.Hour, s.Oldest.Sub(w.began))
	})
}

func TestALongDelayHoldsTheWindowUntilItIsCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := w.withState(config())
		cfg.Window = 100
		w.addDue(spec.MaxDelay, 1)
		for range 150 {
			w.add(1)
		}
		w.control = NewControl()
		defer noError(t, w.start(cfg))
		time.Sleep(time.Minute)
		require.Len(t, w.order(), 99)

		w.set(func() { w.resolved[1] = delivery.Discarded })
		require.NoError(t, w.control.DropCancelled(t.Context(), []uint64{1}))
		time.Sleep(time.Minute)
		require.Len(t, w.order(), 150)
		require.Empty(t, w.sent("c1"))
	})
}

func TestACancelledEventIsNotSentEvenIfItsOwnerWasNotTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addDue(2*time.Hour, 1)
		w.addDue(time.Hour, 1)
		defer noError(t, w.start(w.withState(config())))
		time.Sleep(time.Minute)
		w.set(func() { w.resolved[2] = delivery.Discarded })
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"c1"}, w.order())
		require.Equal(t, []time.Duration{2 * time.Hour}, w.sent("c1"))
	})
}

func TestADueBatchThatCannotBeReadIsReadAgainAndKeepsItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order = spec.OrderTotal
		w.addDue(time.Hour, 1)
		w.addDue(time.Hour+time.Second, 1)
		defer noError(t, w.start(cfg))
		time.Sleep(time.Minute)
		w.set(func() { w.source = func() error { return errRejected } })
		time.Sleep(time.Hour)
		w.set(func() { w.source = nil })
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"c1", "c2"}, w.order())
	})
}

func TestARunThatIsFullOfDelayedEventsSaysSoAndHowFarItHasRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fits = ownCapacity * delaysPerBatch
		w, cfg := newHarness(t), config()
		cfg.Order = spec.OrderNone
		w.control, w.budget = NewControl(), trackingOnly(0)
		for range fits + 1 {
			w.addDue(24*time.Hour, 1)
		}
		stop := w.start(cfg)

		s := w.statusAt(time.Minute)
		require.True(t, s.FullOfDelayed)
		require.EqualValues(t, fits, s.ReadTo)
		noError(t, stop)
	})
}

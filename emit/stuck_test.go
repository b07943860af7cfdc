package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withParkedKeys runs an emitter with one slot. An earlier owner has parked the events 1 and 2, whose next attempts are a
// minute away. The events 3 and 4 wait behind them.
func withParkedKeys(t *testing.T, test func(*testing.T, *harness)) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.Emitter.Concurrency = 1
		cfg.Emitter.DeadLetter.MaxRetries = 100
		w.control = NewControl()
		cfg.Resolved = func(first, _ uint64) bool { return w.outcomeOf(first) != stillPending }
		for _, key := range []uint64{1, 2, 1, 2} {
			w.addEventWithKey(key)
			w.prior[key] = Prior{Attempts: 9, FirstFailed: w.began.Add(-time.Hour), LastFailed: w.began, Paused: 10 * time.Minute}
		}
		defer stopCleanly(t, w.start(cfg))
		w.advanceTo(1500 * time.Millisecond)
		test(t, w)
	})
}

// Two keys are parked: their first events have used up their retries, and each blocks one more event. The gauges show how
// many such keys there are, and for how many seconds they have been stuck.
func TestTheGaugesShowParkedKeysAndTheirTimeWithoutPauses(t *testing.T) {
	withParkedKeys(t, func(t *testing.T, w *harness) {
		// At the latest refresh, the keys had been stuck for an hour and a second, less ten minutes of pause.
		w.inLoop(func(r *runner) {
			assert.Equal(t, 2.0, testutil.ToFloat64(r.meter.m.parked))
			assert.Equal(t, 3001.0, testutil.ToFloat64(r.meter.m.stuck))
			assert.Equal(t, 2, r.behindStuck)
		})
	})
}

func TestTheGaugeOfStuckKeysShowsTheOldest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderKey
		w.control = NewControl()
		for i, age := range []time.Duration{time.Hour, 3 * time.Hour, 2 * time.Hour} {
			key := uint64(i + 1)
			w.addEventWithKey(key)
			w.prior[key] = Prior{Attempts: 9, FirstFailed: w.began.Add(-age), LastFailed: w.began}
		}

		defer stopCleanly(t, w.start(cfg))
		w.advanceTo(1500 * time.Millisecond)
		w.inLoop(func(r *runner) {
			assert.InDelta(t, (3 * time.Hour).Seconds(), testutil.ToFloat64(r.meter.m.stuck), 2)
		})
	})
}

// The failed events 1 and 2 block the events 3 and 4, and their next retries are a minute away. When event 2 is resolved
// elsewhere, event 4 does not wait for that minute.
func TestADiscardFreesAParkedKeyWithinASecond(t *testing.T) {
	withParkedKeys(t, func(t *testing.T, w *harness) {
		w.locked(func() { w.resolved[2] = delivery.Dead })
		time.Sleep(time.Second)
		require.Equal(t, []uint64{4}, w.sentSeqs())
	})
}

// At 1500 ms, operators retry two failed events of an emitter with a concurrency of one. The retries run one after the
// other, and the automatic retries continue afterwards.
func TestTheRetriesOfOperatorsKeepToTheConcurrencyAndLaterAttemptsGoOnWithoutThem(t *testing.T) {
	withParkedKeys(t, func(t *testing.T, w *harness) {
		w.respondWith(distantDestination(func(*Batch) Result { return transientFailure() }))

		// There is one slot, so the second retry waits for the 200 ms of the first.
		go w.control.Retry(t.Context(), 1)
		require.Equal(t, 1, w.statusAt(0).InFlight)
		require.Equal(t, ReplayFailed, w.control.Retry(t.Context(), 2).State)
		require.Equal(t, inMillis(1500, 1700), w.sendTimes())

		// Both events are then retried once a minute again.
		require.Zero(t, w.statusAt(3*time.Minute).InFlight)
		require.Len(t, w.sentIDs(), 6)
	})
}

package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

const spilledEvents = 150 // those after the first 100 spill

// runWithSpilledKey throttles a key for four seconds, calls meanwhile during that time, and returns the log of a minute.
func runWithSpilledKey(t *testing.T, meanwhile func(*harness)) string {
	w := newHarness(t)
	cfg := defaultWebhook(spec.OrderKey)
	cfg.MaxWaiting = 200
	cfg.Resolved = func(first, last uint64) bool {
		for first <= last && w.outcomeOf(first) != stillPending {
			first++
		}
		return first > last
	}

	w.acceptOnlyIf(0, tooManyRequests(4*time.Second), func(Delivery) bool { return time.Since(w.began) > 0 })
	w.addEventWithKey(1)
	go func() {
		time.Sleep(time.Second)
		for range spilledEvents - 1 {
			w.addEventWithKey(1)
		}
		time.Sleep(time.Second)
		w.locked(func() { meanwhile(w) })
	}()

	log := w.runAndLog(cfg, time.Minute)
	require.Zero(t, w.pending())
	return log
}

// The backlog of a rate-limited key is set aside (spilled), and read from the log again later. Events that were resolved in
// the meantime are missing then, which must not be logged as a read error.
func TestSpilledDeliveriesThatWereResolvedAreNoReadError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// One event in the middle of the spill and the last two are resolved elsewhere.
		log := runWithSpilledKey(t, func(w *harness) {
			for _, seq := range []uint64{120, spilledEvents - 1, spilledEvents} {
				w.resolved[seq] = delivery.Dead
			}
		})

		require.NotContains(t, log, "cannot be read")
	})
}

// The events of a rate-limited key after the first 100 are set aside, and readSpilled reads them from the log again later. If
// that read fails, the Run logs where it failed, and later that it has recovered.
func TestAFailedRefillLogsItsStartAndItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := runWithSpilledKey(t, func(w *harness) {
			w.source = func() error {
				if time.Since(w.began) < 20*time.Second {
					return errRejected
				}
				return nil
			}
		})

		require.Contains(t, log, "after=100")
		require.Contains(t, log, "can be read again")
	})
}

// Outcomes are accepted only within a window that begins at the oldest unresolved event. That event may be in the spill,
// where the backlogs of stuck keys are set aside, so oldest must look at every key there.
func TestTheWindowBeginsAtTheOldestBatchOfAnySpilledKey(t *testing.T) {
	r := &runner{spill: spill{byKey: map[uint64]*fifo[uint64]{}}}
	for key := uint64(1); key <= spillKeys; key++ {
		r.spill.byKey[key] = &fifo[uint64]{items: []uint64{100 + key}}
		r.spill.count++
	}

	const laterEvent = 1000
	require.EqualValues(t, 101, r.oldest(laterEvent), "the spilled batch of key 1")
}

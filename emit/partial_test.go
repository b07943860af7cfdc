package emit

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// failThreeEventsOnce fails the events 2, 3 and 5 of the first attempt, each with another class, and delivers all others.
func failThreeEventsOnce(w *harness) {
	w.deliver = func(context.Context, *Batch) Result {
		if len(w.sentIDs()) > 1 {
			return Result{OK: true}
		}
		return Result{
			Class:  delivery.ClassTransient,
			Reason: "busy",
			Failures: map[uint64]sink.Failure{
				2: {Class: delivery.ClassPoison, Reason: "no such column"},
				3: {Class: delivery.ClassPermanent, Reason: "constraint"},
				5: {Class: delivery.ClassTransient, Reason: "busy"},
			},
		}
	}
}

func TestEachEventOfABatchGetsItsOwnOutcome(t *testing.T) {
	const ok, poison, dead, lost = delivery.Delivered, delivery.Poison, delivery.Dead, delivery.Lost
	const pending delivery.Kind = 0

	// The first batch has the events 1 to 5, of which 2 is poison, 3 is rejected and 5 fails once. Event 6 has the same key.
	for name, c := range map[string]struct {
		change  func(*Config)
		later   [][]uint64      // the events of each attempt after the first
		kinds   []delivery.Kind // the outcomes of the six events
		reasons []string        // of the dead letters
	}{
		"skip": {
			change:  func(*Config) {},
			later:   [][]uint64{{5}, {6}},
			kinds:   []delivery.Kind{ok, poison, dead, ok, ok, ok},
			reasons: []string{"no such column", "constraint"},
		},
		"reloaded": {
			change:  func(c *Config) { c.MemoryBytes = 1 },
			later:   [][]uint64{{5}, {6}},
			kinds:   []delivery.Kind{ok, poison, dead, ok, ok, ok},
			reasons: []string{"no such column", "constraint"},
		},
		"park": {
			change:  func(c *Config) { c.OnKeyFailure = "park" },
			kinds:   []delivery.Kind{ok, poison, pending, ok, pending, pending},
			reasons: []string{"no such column"},
		},
		"last attempt": {
			change:  func(c *Config) { c.Emitter.Retry.MaxAttempts = 1 },
			later:   [][]uint64{{6}},
			kinds:   []delivery.Kind{ok, poison, dead, ok, dead, ok},
			reasons: []string{"no such column", "constraint", "busy"},
		},
		"at most once": {
			change:  func(c *Config) { c.Semantics = spec.AtMostOnce },
			later:   [][]uint64{{6}},
			kinds:   []delivery.Kind{ok, lost, lost, ok, lost, ok},
			reasons: nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				cfg := config()
				cfg.Order = spec.OrderKey
				cfg.OnKeyFailure = "skip"
				cfg.Emitter.Kind = spec.KindPlugin
				c.change(&cfg)

				failThreeEventsOnce(w)
				w.addBatchOf(5, sameKey)
				w.addEventWithKey(sameKey)

				w.runAndStop(cfg, 2*time.Minute)

				require.Len(t, w.sends, 1+len(c.later))
				for i, want := range c.later {
					require.Equal(t, want, w.sends[1+i].seqs)
				}

				for i, want := range c.kinds {
					require.Equal(t, want, w.outcomeOf(uint64(i+1)), "event %d", i+1)
				}

				require.Len(t, w.letters, len(c.reasons))
				for i, l := range w.letters {
					require.Equal(t, c.reasons[i], l.Reason)
					require.Equal(t, "c1", l.BatchID, "a plugin's dead letters keep the id of their batch")
					require.Equal(t, uint32(1), l.Attempts)
				}
			})
		})
	}
}

// After a rollback of its spec, a webhook sends the rest of the batch under the batch's id again.
func TestEachEventThatAWebhookFailsAloneGetsABatchIDOfItsOwn(t *testing.T) {
	poison := sink.Failure{Class: delivery.ClassPoison, Reason: "not an object"}
	rejected := sink.Failure{Class: delivery.ClassPermanent, Reason: "400"}
	busy := sink.Failure{Class: delivery.ClassTransient, Reason: "503"}
	attempts := []map[uint64]sink.Failure{
		{1: poison, 2: poison, 4: rejected, 5: busy, 6: busy, 7: busy},
		{5: rejected, 6: busy, 7: busy},
	}

	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(context.Context, *Batch) Result {
			return Result{Class: delivery.ClassTransient, Failures: attempts[len(w.sentIDs())-1]}
		}
		w.addBatchOf(7)
		cfg := config()
		cfg.Emitter.Retry.MaxAttempts = len(attempts)

		w.runAndStop(cfg, 2*time.Minute)

		members := map[string][]uint64{}
		for _, l := range w.letters {
			members[l.BatchID] = append(members[l.BatchID], l.Seq)
		}
		require.Equal(t, []uint64{6, 7}, members["c1"], "the rest keeps its id, under which it may have arrived")
		require.ElementsMatch(t, [][]uint64{{1}, {2}, {4}, {5}, {6, 7}}, slices.Collect(maps.Values(members)))
	})
}

func TestADeadLetterAndARetryUseTheResponseToTheirOwnEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(context.Context, *Batch) Result {
			if len(w.sentIDs()) > 1 {
				return Result{OK: true}
			}
			return Result{
				Class: delivery.ClassTransient,
				Failures: map[uint64]sink.Failure{
					1: {Class: delivery.ClassPermanent, Status: 422},
					2: {Class: delivery.ClassRateLimited, Status: 429, RetryAfter: 30 * time.Second},
				},
			}
		}
		w.addBatchOf(2)

		// Event 2 waits for its own Retry-After.
		stop := w.start(config())
		time.Sleep(29 * time.Second)
		require.Len(t, w.sentIDs(), 1)

		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(2))
		require.EqualValues(t, 422, w.letters[0].Status)
	})
}

// The first attempt at a batch resolves the events 1 to 4, and fails event 5 transiently. Its retry waits until the outcomes
// of the others are committed.
func TestTheRestOfABatchWaitsUntilItsPartsAreCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		failThreeEventsOnce(w)
		w.propose = func([]Outcome) error { return errRejected }
		w.addBatchOf(5)

		// Event 5 is not retried while the outcomes of the others cannot be committed.
		defer stopCleanly(t, w.start(config()))
		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"c1"}, w.sentIDs())

		w.locked(func() { w.propose = nil })
		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"c1", "c1"}, w.sentIDs())
	})
}

// The emitter stops while it cannot write the dead letters of two events. The next Run must not take their rejection for
// that of the whole batch, because it would then give up on the event that has only failed transiently.
func TestAnUnwrittenRejectionOfSomeEventsDoesNotRejectTheirBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		failThreeEventsOnce(w)
		w.write = func() error { return errRejected }
		w.addBatchOf(5)
		w.runAndStop(config(), time.Minute)

		w.write = nil
		w.runAndStop(config(), time.Minute)

		require.Equal(t, delivery.Delivered, w.outcomeOf(5))
	})
}

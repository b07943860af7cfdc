package emit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// mixedOnce fails the events 2, 3 and 5 of the first attempt, each with another class, and delivers all others.
func mixedOnce(w *harness) {
	w.deliver = func(context.Context, *Batch) Result {
		if len(w.order()) > 1 {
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
	for name, c := range map[string]struct {
		change  func(*Config)
		later   [][]uint64
		kinds   []delivery.Kind
		reasons []string
	}{
		"skip": {func(*Config) {}, [][]uint64{{5}, {6}}, []delivery.Kind{ok, poison, dead, ok, ok, ok}, []string{"no such column", "constraint"}},
		"reloaded": {func(c *Config) { c.MemoryBytes = 1 },
			[][]uint64{{5}, {6}}, []delivery.Kind{ok, poison, dead, ok, ok, ok}, []string{"no such column", "constraint"}},
		"park": {func(c *Config) { c.OnKeyFailure = "park" },
			nil, []delivery.Kind{ok, poison, pending, ok, pending, pending}, []string{"no such column"}},
		"last attempt": {func(c *Config) { c.Emitter.Retry.MaxAttempts = 1 },
			[][]uint64{{6}}, []delivery.Kind{ok, poison, dead, ok, dead, ok}, []string{"no such column", "constraint", "busy"}},
		"at most once": {func(c *Config) { c.Semantics = spec.AtMostOnce }, [][]uint64{{6}}, []delivery.Kind{ok, lost, lost, ok, lost, ok}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, cfg := newHarness(t), config()
				cfg.Order, cfg.OnKeyFailure = spec.OrderKey, "skip"
				c.change(&cfg)
				mixedOnce(w)
				w.add(5, 9)
				w.add(1, 9)
				stop := w.start(cfg)
				time.Sleep(2 * time.Minute)
				noError(t, stop)

				require.Len(t, w.sends, 1+len(c.later))
				for i, want := range c.later {
					require.Equal(t, want, w.sends[1+i].seqs)
				}
				for i, want := range c.kinds {
					require.Equal(t, want, w.kind(uint64(i+1)), "event %d", i+1)
				}
				require.Len(t, w.letters, len(c.reasons))
				for i, l := range w.letters {
					require.Equal(t, []any{c.reasons[i], "c1", uint32(1)}, []any{l.Reason, l.BatchID, l.Attempts})
				}
			})
		})
	}
}

func TestADeadLetterAndARetryUseTheResponseToTheirOwnEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(context.Context, *Batch) Result {
			if len(w.order()) > 1 {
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
		w.add(2, 0)
		stop := w.start(config())
		time.Sleep(29 * time.Second)
		require.Len(t, w.order(), 1)
		time.Sleep(time.Minute)
		noError(t, stop)
		require.Equal(t, delivery.Delivered, w.kind(2))
		require.EqualValues(t, 422, w.letters[0].Status)
	})
}

func TestTheRestOfABatchWaitsUntilItsPartsAreCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		mixedOnce(w)
		w.propose = func([]Outcome) error { return errRejected }
		w.add(5)
		defer noError(t, w.start(config()))
		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"c1"}, w.order())
		w.set(func() { w.propose = nil })
		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"c1", "c1"}, w.order())
	})
}

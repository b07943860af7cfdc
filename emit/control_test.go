package emit

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// withStuckKey runs an emitter whose batch 1-2 has failed, and must wait for 50 s. The batch 3-4 waits behind it
// for the key 1, and the event 5 behind that one for the key 2.
func withStuckKey(t *testing.T, test func(t *testing.T, w *harness, stop func() error)) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order, cfg.MemoryBytes = spec.OrderKey, 10_000
		cfg.Resolved = func(first, _ uint64) bool { return w.kind(first) != 0 }
		w.add(2, 1)
		w.batches[0].Deliveries[0].Event.Data = make([]byte, 6000) // so it is dropped while it waits
		w.add(2, 1, 2)
		w.add(1, 2)
		w.control = NewControl()
		w.deliver = result(Result{Class: delivery.ClassRateLimited, Status: 429, RetryAfter: 50 * time.Second, Reason: "slow\ndown", Body: untrusted.Stored([]byte("body"))})
		stop := w.start(cfg)
		time.Sleep(time.Second)
		test(t, w, stop)
	})
}

func (w *harness) respondWith(f func(context.Context, *Batch) Result) {
	w.set(func() { w.deliver = f })
}

func hang(ctx context.Context, _ *Batch) Result { <-ctx.Done(); return transient() }

func TestTheOwnerNamesTheBatchAtTheHeadOfAChainOfLanes(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		for _, c := range []struct {
			seq, key, behind uint64
			response         string
			throttled        bool
		}{{1, 1, 0, "body", true}, {2, 1, 0, "body", true}, {4, 2, 1, "body", false}, {5, 2, 1, "body", false}, {9, 1, 1, "body", true}, {9, 3, 0, "", false}} {
			got, err := w.control.Inspect(t.Context(), c.seq, c.key)
			require.NoError(t, err)
			require.Equal(t, []any{c.behind, c.response, c.throttled, "slow down"}, []any{got.Behind, got.Response.For(true), got.KeyThrottled > 48*time.Second, got.LastFailure}, c)
			require.Equal(t, c.seq <= 2, len(got.Failures) == 1 && got.Failures[0].Status == 429, "only the failed batch has failures: %v", c)
		}
		require.Equal(t, Outcome{
			First:      1,
			Last:       2,
			Kind:       delivery.Failed,
			Attempts:   1,
			At:         w.began,
			Class:      delivery.ClassRateLimited,
			Status:     429,
			Reason:     "slow down",
			RetryAfter: 50 * time.Second,
			Head:       w.batches[0].Deliveries[0].Position,
		}, w.outcomes[0])
		w.look(func(r *runner) {
			parked, behind, longest := r.stuckTotals()
			assert.Equal(t, []any{0, 1, time.Second}, []any{parked, behind, longest})
		})
		noError(t, stop)
		_, err := w.control.Inspect(t.Context(), 1, 1)
		require.ErrorContains(t, err, "stopping")
		require.Equal(t, ReplayNotDelivered, w.control.Retry(t.Context(), 1).State)
	})
}

func TestAnOperatorsRetryIsMadeAtOnceAndItsSuccessFreesTheKey(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		for _, seq := range []uint64{3, 9} {
			require.Contains(t, w.control.Retry(t.Context(), seq).Detail, "not ready")
		}
		w.setLease(false)
		synctest.Wait()
		require.Contains(t, w.control.Retry(t.Context(), 1).Detail, "not ready")
		w.setLease(true)
		time.Sleep(time.Second)
		require.Equal(t, ReplayStatus{State: ReplayNotDelivered, Detail: "slow down"}, w.control.Retry(t.Context(), 2))
		w.respondWith(result(Result{NotMade: true}))
		require.Contains(t, w.control.Retry(t.Context(), 2).Detail, "not ready")

		w.add(1, 1)
		w.respondWith(result(Result{OK: true}))
		require.Equal(t, ReplayDelivered, w.control.Retry(t.Context(), 1).State)
		require.Equal(t, delivery.Delivered, w.kind(1), "the response follows the commit")
		require.Zero(t, w.control.ThrottledFor(t.Context(), w.batches[0].Deliveries))
		time.Sleep(time.Minute)
		require.Equal(t, 6, w.resolvedCount())
		noError(t, stop)
	})
}

func TestAnOperatorsRetryThatIsCutOffIsUnknown(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		w.respondWith(hang)
		first := make(chan ReplayStatus)
		go func() { first <- w.control.Retry(t.Context(), 1) }()
		synctest.Wait()
		require.Equal(t, ReplayInProgress, w.control.Retry(t.Context(), 1).State)
		noError(t, stop)
		require.Equal(t, ReplayUnknown, (<-first).State)
	})
}

func TestADiscardedBatchFreesItsLaneWithoutAnotherAttempt(t *testing.T) {
	for _, retried := range []bool{false, true} {
		withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
			time.Sleep(time.Second / 2)
			w.respondWith(result(Result{OK: true}))
			w.set(func() { w.resolved[1], w.resolved[2] = delivery.Discarded, delivery.Discarded })
			if retried {
				require.Equal(t, ReplayResolved, w.control.Retry(t.Context(), 1).State)
			}
			time.Sleep(2 * time.Minute)
			require.Equal(t, []string{"c1", "c3", "c5"}, w.order())
			noError(t, stop)
		})
	}
}

func TestAReasonBecomesOneValidLineOfLimitedLength(t *testing.T) {
	require.Equal(t, "a b c d~�", OneLine("a\nb\x7fc\x1fd~\xff"))
	fits := strings.Repeat("a", delivery.MaxReason)
	require.Equal(t, fits, OneLine(fits))
	for shift := range 4 {
		got := OneLine(fits[:shift] + strings.Repeat("😀", delivery.MaxReason))
		require.True(t, utf8.ValidString(got) && strings.HasSuffix(got, "😀…"))
		require.InDelta(t, delivery.MaxReason-2, len(got), 2)
	}
}

func TestEachMissingPartOfARunIsRejected(t *testing.T) {
	w := newHarness(t)
	for _, drop := range []func(*Config, *Deps){
		func(_ *Config, d *Deps) { d.Source = nil }, func(_ *Config, d *Deps) { d.Proposer = nil }, func(_ *Config, d *Deps) { d.DeadLetters = nil },
		func(_ *Config, d *Deps) { d.Lease = nil }, func(_ *Config, d *Deps) { d.Target = nil }, func(c *Config, _ *Deps) { c.Emitter.Concurrency = -1 },
	} {
		cfg, deps := config(), Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(config())}
		drop(&cfg, &deps)
		require.ErrorContains(t, Run(t.Context(), cfg, deps), "run emitter ch/em: ")
	}
}

func TestAStopTakesNoLongerThanItsLimits(t *testing.T) {
	reject := func([]Outcome) error { return errRejected }
	deaf := func(context.Context, *Batch) Result { time.Sleep(time.Hour); return transient() }
	for name, c := range map[string]struct {
		cause   error
		deliver func(context.Context, *Batch) Result
		propose func([]Outcome) error
		took    time.Duration
	}{
		"idle":                   {nil, result(Result{OK: true}), nil, 0},
		"the grace":              {nil, hang, nil, 2 * time.Second},
		"a handover's grace":     {ErrHandover, hang, nil, 10 * time.Second},
		"a sink that never ends": {nil, deaf, nil, 2*time.Second + 2*cancelTimeout},
		"the drain":              {nil, result(Result{OK: true}), reject, 2*time.Second + cancelTimeout + 5*time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.add(1)
			w.add(1)
			w.deliver, w.propose = c.deliver, c.propose
			ctx, cancel := context.WithCancelCause(t.Context())
			const at = 1300 * time.Millisecond // between two ticks of the loop
			time.AfterFunc(at, func() { cancel(c.cause) })
			err := Run(ctx, config(), Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(config())})
			require.Equal(t, at+c.took, time.Since(w.began), name)
			require.Equal(t, c.propose != nil, err != nil, name)
			if err != nil {
				require.ErrorContains(t, err, "2 left")
			}
			time.Sleep(time.Hour)
		})
	}
}

func TestFailingCommitsReadsAndWritesAreRetriedWithAGrowingPause(t *testing.T) {
	const ms = time.Millisecond
	for step, want := range map[string][]time.Duration{
		"read":    {100 * ms, 200 * ms, 400 * ms, 800 * ms, 1600 * ms, 3200 * ms, 5000 * ms, 5000 * ms},
		"write":   {250 * ms, 500 * ms, 1000 * ms, 2000 * ms, 4000 * ms, 5000 * ms, 5000 * ms, 5000 * ms},
		"propose": {20 * ms, 40 * ms, 80 * ms, 160 * ms, 320 * ms, 640 * ms, 1280 * ms, 2000 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			var at []time.Duration
			fail := func(name string) error {
				if name != step || len(at) > len(want) {
					return nil
				}
				at = append(at, time.Since(w.began))
				return errRejected
			}
			w.source, w.write, w.propose = func() error { return fail("read") }, func() error { return fail("write") }, func([]Outcome) error { return fail("propose") }
			w.deliver = result(Result{Class: delivery.ClassPermanent})
			w.add(1)
			stop := w.start(config())
			time.Sleep(time.Minute)
			require.Equal(t, delivery.Dead, w.kind(1), step)
			w.set(func() { require.Equal(t, want, gaps(at), step); at = nil })
			w.add(1)
			time.Sleep(time.Minute)
			noError(t, stop)
			require.Equal(t, want, gaps(at), "%s: a success makes the pause short again", step)
		})
	}
}

func TestAProposalIsBoundedInOutcomesAndPositions(t *testing.T) {
	for _, c := range []struct{ events, outcomeBatch, want int }{{1, 3, 3}, {positionsPerProposal / 2, 0, 2}} {
		cfg := config()
		cfg.OutcomeBatch = c.outcomeBatch
		cfg = cfg.WithDefaults()
		o := &outbox{cfg: &cfg}
		for range 5 {
			o.note(&trackedBatch{}, delivery.Dead, Outcome{Positions: ContiguousRange{deliveries: make([]Delivery, c.events)}.positions()})
		}
		require.Equal(t, c.want, o.nextSize())
	}
}

func TestEachReasonOfPoisonGetsItsOwnOutcomeAndNothingIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.add(4)
		for i, reason := range []string{"a", "b", "b", ""} {
			w.batches[0].Deliveries[i].Poison, w.batches[0].Deliveries[i].Reason = true, reason
		}
		require.EqualValues(t, []uint64{2, 4}, []uint64{lastRangeStart(w.batches[0].Deliveries[:3]), lastRangeStart(w.batches[0].Deliveries)})
		stop := w.start(config())
		time.Sleep(time.Second)
		noError(t, stop)
		require.Empty(t, w.order())
		var got []any
		for _, o := range w.outcomes {
			got = append(got, o.First, o.Last, o.Reason)
		}
		require.Equal(t, []any{uint64(1), uint64(1), "a", uint64(2), uint64(3), "b", uint64(4), uint64(4), delivery.ReasonInvalid}, got)
	})
}

// An outcome of the previous Run can commit after this one has read the batch. A sink plugin then gets it no more.
func TestABatchThatWasResolvedMeanwhileIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg, began := newHarness(t), config(), time.Now()
		cfg.Resolved = func(_, _ uint64) bool { return time.Since(began) > 0 }
		w.add(1)
		w.deliver = result(transient())
		stop := w.start(cfg)
		time.Sleep(time.Minute)
		noError(t, stop)
		require.Len(t, w.sends, 2)
	})
}

package emit

import (
	"context"
	"fmt"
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
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.MemoryBytes = 10_000
		cfg.Resolved = func(first, _ uint64) bool { return w.outcomeOf(first) != stillPending }

		w.addBatchWithKeys(1, 1)
		w.batches[0].Deliveries[0].Event.Data = make([]byte, 6000) // so it is dropped while it waits
		w.addBatchWithKeys(1, 2)
		w.addEventWithKey(2)

		w.control = NewControl()
		w.deliver = alwaysRespond(Result{
			Class:      delivery.ClassRateLimited,
			Status:     429,
			RetryAfter: 50 * time.Second,
			Reason:     "slow\ndown",
			Body:       untrusted.Stored([]byte("body")),
		})
		stop := w.start(cfg)
		time.Sleep(time.Second)
		test(t, w, stop)
	})
}

func (w *harness) respondWith(f func(context.Context, *Batch) Result) {
	w.locked(func() { w.deliver = f })
}

// hang is a destination that responds only when the attempt is cancelled.
func hang(ctx context.Context, _ *Batch) Result {
	<-ctx.Done()
	return transientFailure()
}

// Inspect tells an operator which failed batch an event is waiting behind, even indirectly. The batch 1-2 (key 1) has got a
// 429. The batch 3-4 (keys 1 and 2) waits for it, and event 5 (key 2) waits for that one.
func TestTheOwnerNamesTheBatchAtTheHeadOfAChainOfLanes(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		// The Run has not read event 9, so it can only go by the key.
		for _, c := range []struct {
			seq, key, behind uint64
			response         string
			throttled        bool
		}{
			{seq: 1, key: 1, response: "body", throttled: true},
			{seq: 2, key: 1, response: "body", throttled: true},
			{seq: 4, key: 2, behind: 1, response: "body", throttled: false},
			{seq: 5, key: 2, behind: 1, response: "body", throttled: false},
			{seq: 9, key: 1, behind: 1, response: "body", throttled: true},
			{seq: 9, key: 3, throttled: false},
		} {
			got, err := w.control.Inspect(t.Context(), c.seq, c.key)
			require.NoError(t, err)
			require.Equal(t, c.behind, got.Behind, c)
			require.Equal(t, c.response, got.Response.For(true), c)
			require.Equal(t, c.throttled, got.KeyThrottled > 48*time.Second, c)
			require.Equal(t, "slow down", got.LastFailure, c)

			inFailedBatch := c.seq <= 2
			lists429 := len(got.Failures) == 1 && got.Failures[0].Status == 429
			require.Equal(t, inFailedBatch, lists429, c)
		}

		cfg := config()
		failure := Outcome{Class: delivery.ClassRateLimited, Status: 429, Reason: "slow down"}
		failed, err := w.control.Inspect(t.Context(), 1, 1)
		require.NoError(t, err)
		require.Equal(t, Outcome{
			First:       1,
			Last:        2,
			Fingerprint: cfg.FingerprintOf(&failure, failed.Response),
			Kind:        delivery.Failed,
			Attempts:    1,
			At:          w.began,
			Class:       delivery.ClassRateLimited,
			Status:      429,
			Reason:      "slow down",
			RetryAfter:  50 * time.Second,
			Head:        w.batches[0].Deliveries[0].Position,
		}, w.outcomes[0])

		w.inLoop(func(r *runner) {
			parked, behind, longest := r.stuckTotals()
			assert.Zero(t, parked)
			assert.Equal(t, 1, behind)
			assert.Equal(t, time.Second, longest)
		})

		// A stopped Run answers neither request.
		stopCleanly(t, stop)
		_, err = w.control.Inspect(t.Context(), 1, 1)
		require.ErrorContains(t, err, "stopping")
		require.Equal(t, ReplayNotSent, w.control.Retry(t.Context(), 1).State)
	})
}

// The batch 1-2 has got a 429 with a long Retry-After, and blocks the events 3 to 5. An operator's retry ignores that wait,
// and reports its result.
func TestAnOperatorsRetryIsMadeAtOnceAndItsSuccessFreesTheKey(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		// Event 3 is not at the head of its key, and event 9 does not exist.
		for _, seq := range []uint64{3, 9} {
			require.Contains(t, w.control.Retry(t.Context(), seq).Detail, "not ready")
		}

		// Nothing is sent without the lease.
		w.setLease(false)
		synctest.Wait()
		require.Contains(t, w.control.Retry(t.Context(), 1).Detail, "not ready")
		w.setLease(true)
		time.Sleep(time.Second)

		// The operator learns why a retry has failed, or that it could not be made.
		require.Equal(t, ReplayStatus{State: ReplayFailed, Detail: "slow down"}, w.control.Retry(t.Context(), 2))
		w.respondWith(alwaysRespond(Result{NotMade: true}))
		require.Contains(t, w.control.Retry(t.Context(), 2).Detail, "not ready")

		// A success also ends the key's rate limit.
		w.addEventWithKey(1)
		w.respondWith(alwaysRespond(Result{OK: true}))
		require.Equal(t, ReplayDelivered, w.control.Retry(t.Context(), 1).State)
		require.Equal(t, delivery.Delivered, w.outcomeOf(1), "the response follows the commit")
		require.Zero(t, w.control.ThrottledFor(t.Context(), w.batches[0].Deliveries))

		time.Sleep(time.Minute)
		require.Equal(t, 6, w.resolvedCount())
		stopCleanly(t, stop)
	})
}

// If the emitter stops during an operator's retry, the result is "unknown", because the destination may have received the
// event.
func TestAnOperatorsRetryThatIsCutOffIsUnknown(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		w.respondWith(hang)
		first := make(chan ReplayStatus)
		go func() { first <- w.control.Retry(t.Context(), 1) }()
		synctest.Wait()

		require.Equal(t, ReplayInProgress, w.control.Retry(t.Context(), 1).State)

		stopCleanly(t, stop)
		require.Equal(t, ReplayUnknown, (<-first).State)
	})
}

// The failed batch c1 blocks c3 and c5 through their keys. Once an operator discards it, they are sent, and c1 is not sent
// again.
func TestADiscardedBatchFreesItsLaneWithoutAnotherAttempt(t *testing.T) {
	for _, retried := range []bool{false, true} {
		withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
			time.Sleep(time.Second / 2)
			w.respondWith(alwaysRespond(Result{OK: true}))
			w.locked(func() {
				w.resolved[1] = delivery.Discarded
				w.resolved[2] = delivery.Discarded
			})

			// The Run notices the discard either through an operator's retry, or at its next check.
			if retried {
				require.Equal(t, ReplayResolved, w.control.Retry(t.Context(), 1).State)
			}

			time.Sleep(2 * time.Minute)
			require.Equal(t, []string{"c1", "c3", "c5"}, w.sentIDs())
			stopCleanly(t, stop)
		})
	}
}

func TestAReasonBecomesOneValidLineOfLimitedLength(t *testing.T) {
	require.Equal(t, "a b c d~�", OneLine("a\nb\x7fc\x1fd~\xff"))

	fits := strings.Repeat("a", delivery.MaxReason)
	require.Equal(t, fits, OneLine(fits))

	// The cut must not split a character of four bytes, at whichever of them the limit falls.
	for shift := range 4 {
		got := OneLine(fits[:shift] + strings.Repeat("😀", delivery.MaxReason))
		require.True(t, utf8.ValidString(got))
		require.True(t, strings.HasSuffix(got, "😀…"))
		require.InDelta(t, delivery.MaxReason-2, len(got), 2)
	}
}

func TestEachMissingPartOfARunIsRejected(t *testing.T) {
	w := newHarness(t)
	for _, drop := range []func(*Config, *Deps){
		func(_ *Config, d *Deps) { d.Source = nil },
		func(_ *Config, d *Deps) { d.Proposer = nil },
		func(_ *Config, d *Deps) { d.DeadLetters = nil },
		func(_ *Config, d *Deps) { d.Lease = nil },
		func(_ *Config, d *Deps) { d.Target = nil },
		func(c *Config, _ *Deps) { c.Emitter.Concurrency = -1 },
	} {
		cfg := config()
		deps := w.deps(config())
		drop(&cfg, &deps)

		require.ErrorContains(t, Run(t.Context(), cfg, deps), "run emitter ch/em: ")
	}
}

// A stopping Run gives its attempts a grace period, then cancels them, and finally commits the remaining outcomes (the
// drain). Each step has a time limit. A handover is a stop because the emitter moves to another node.
func TestAStopTakesNoLongerThanItsLimits(t *testing.T) {
	reject := func([]Outcome) error { return errRejected }
	deaf := func(context.Context, *Batch) Result {
		time.Sleep(time.Hour)
		return transientFailure()
	}

	// By default the grace is 2 s, or 10 s in a handover, and outcomes get another 5 s to drain.
	for name, c := range map[string]struct {
		cause   error
		deliver func(context.Context, *Batch) Result
		propose func([]Outcome) error
		took    time.Duration
	}{
		"idle":                   {deliver: alwaysRespond(Result{OK: true}), took: 0},
		"the grace":              {deliver: hang, took: 2 * time.Second},
		"a handover's grace":     {cause: ErrHandover, deliver: hang, took: 10 * time.Second},
		"a sink that never ends": {deliver: deaf, took: 2*time.Second + 2*cancelTimeout},
		"the drain":              {deliver: alwaysRespond(Result{OK: true}), propose: reject, took: 2*time.Second + cancelTimeout + 5*time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addEvents(2)
			w.deliver = c.deliver
			w.propose = c.propose

			ctx, cancel := context.WithCancelCause(t.Context())
			const at = 1300 * time.Millisecond // between two ticks of the loop
			time.AfterFunc(at, func() { cancel(c.cause) })
			err := Run(ctx, config(), w.deps(config()))

			require.Equal(t, at+c.took, time.Since(w.began), name)
			require.Equal(t, c.propose != nil, err != nil, name)
			if err != nil {
				require.ErrorContains(t, err, "2 left")
			}

			// Let the sink that ignores cancellation return, because synctest waits for every goroutine.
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

			// The chosen step fails until all expected pauses have been seen. A rejected event passes through all three steps.
			var at []time.Duration
			fail := func(name string) error {
				if name != step || len(at) > len(want) {
					return nil
				}
				at = append(at, time.Since(w.began))
				return errRejected
			}
			w.source = func() error { return fail("read") }
			w.write = func() error { return fail("write") }
			w.propose = func([]Outcome) error { return fail("propose") }
			w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent})
			w.addEvent()

			stop := w.start(config())
			time.Sleep(time.Minute)
			require.Equal(t, delivery.Dead, w.outcomeOf(1), step)
			w.locked(func() {
				require.Equal(t, want, gaps(at), step)
				at = nil
			})

			// Clearing the times has made the step fail again.
			w.addEvent()
			time.Sleep(time.Minute)
			stopCleanly(t, stop)
			require.Equal(t, want, gaps(at), "%s: a success makes the pause short again", step)
		})
	}
}

// One Raft proposal carries at most OutcomeBatch outcomes. The outcome of a dead batch lists the log position of each event,
// and those are limited too. Each case queues five outcomes, and checks how many go into the next proposal.
func TestAProposalIsBoundedInOutcomesAndPositions(t *testing.T) {
	// First OutcomeBatch limits the proposal, and then the positions of two large dead batches do.
	for _, c := range []struct{ events, outcomeBatch, want int }{
		{events: 1, outcomeBatch: 3, want: 3},
		{events: positionsPerProposal / 2, want: 2},
	} {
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

// Poison events can never be delivered, so they are resolved without an attempt. Neighbours share one outcome only if they
// have the same reason.
func TestEachReasonOfPoisonGetsItsOwnOutcomeAndNothingIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addBatchOf(4)
		for i, reason := range []string{"a", "b", "b", ""} {
			w.batches[0].Deliveries[i].Poison = true
			w.batches[0].Deliveries[i].Reason = reason
		}

		w.runAndStop(config(), time.Second)

		require.Empty(t, w.sentIDs())
		var reasons []string
		for _, o := range w.outcomes {
			reasons = append(reasons, fmt.Sprintf("%d-%d: %s", o.First, o.Last, o.Reason))
		}
		require.Equal(t, []string{"1-1: a", "2-3: b", "4-4: " + delivery.ReasonInvalid}, reasons)
	})
}

// An outcome from the previous Run can commit after this Run has read the batch. This Run must then stop retrying it.
func TestABatchThatWasResolvedMeanwhileIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		began := time.Now()
		cfg.Resolved = func(_, _ uint64) bool { return time.Since(began) > 0 }
		w.addEvent()
		w.deliver = alwaysRespond(transientFailure())

		w.runAndStop(cfg, time.Minute)

		// The batch is resolved after its first attempt, which the Run notices when the second fails.
		require.Len(t, w.sends, 2)
	})
}

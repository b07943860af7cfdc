package emit

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// inLoop calls f in the loop of the harness's Run.
func (w *harness) inLoop(f func(*runner)) {
	done := make(chan struct{})
	require.NoError(w.t, w.control.call(w.t.Context(), func(r *runner) {
		defer close(done)
		f(r)
	}))
	<-done
}

// counts are the numbers by which a Run keeps its bounds.
type counts struct{ waiting, loaded, reloading, remembered, limited, givingUp, retries, awaited, spilled int }

func (r *runner) counts() counts {
	return counts{
		waiting:    r.waiting,
		loaded:     r.memory.loaded,
		reloading:  r.memory.reloading,
		remembered: r.memory.remembered,
		limited:    r.push().limited,
		givingUp:   r.push().givingUp,
		retries:    r.slots.retries,
		awaited:    r.outbox.awaited,
		spilled:    r.spill.count,
	}
}

// recount computes the counts from the batches themselves, without the Run's counters.
func (r *runner) recount() (c counts) {
	oneIf := map[bool]int{true: 1}
	for _, batch := range r.admitted.all() {
		c.waiting += oneIf[batch.phase != phaseFinished]
		c.limited += oneIf[batch.pushed.limited]
		c.givingUp += oneIf[batch.phase == phaseGivingUp]
		c.retries += oneIf[batch.phase == phaseRetrying]

		c.loaded += weight(batch.deliveries)
		if batch.chargedTo != nil && batch.deliveries == nil {
			c.reloading += batch.bytes
		}
		for _, a := range batch.history {
			c.remembered += attemptBytes(a)
		}
	}

	for _, rep := range r.outbox.queued {
		c.awaited += oneIf[rep.awaited()]
	}
	for _, firsts := range r.spill.byKey {
		c.spilled += firsts.len()
	}
	return c
}

// erratic is a destination that responds in every way, and fails the key 1 for its first minute.
type erratic struct {
	*harness
	dice  *dice
	joins bool
}

func (m erratic) JoinsBatches() bool { return m.joins }

func (m erratic) respond(_ context.Context, b *Batch) Result {
	time.Sleep(time.Duration(m.dice.roll(200)) * time.Millisecond)
	failure := transientFailure()
	failure.Body = untrusted.Stored([]byte("later"))

	switch roll := m.dice.roll(30); {
	case roll < 3, b.Deliveries[0].OrderKey == 1 && time.Since(m.began) < time.Minute:
		return failure
	case roll == 3:
		return Result{Class: delivery.ClassRateLimited, Status: 429, RetryAfter: 2 * time.Second}
	case roll == 4:
		return Result{Class: delivery.ClassPermanent, Status: 400}
	case roll == 5:
		return Result{NotMade: true}
	case roll < 8:
		class := []delivery.Class{delivery.ClassTransient, delivery.ClassPoison}[roll-6]
		return Result{Class: class, Failures: map[uint64]sink.Failure{b.Deliveries[len(b.Deliveries)-1].Seq: {Class: class}}}
	}
	return Result{OK: true}
}

// failsOneIn returns a hook that fails at random, on average once in n calls.
func (m erratic) failsOneIn(n int) func() error {
	return func() error {
		if m.dice.roll(n) == 0 {
			return errRejected
		}
		return nil
	}
}

// A Run enforces its limits with counters of the batches and bytes that it holds. While sends, reads, writes and commits
// fail at random, the counters must always match a recount, and must end at zero.
func TestWhateverFailsARunCountsWhatItHoldsAndEndsWithNothing(t *testing.T) {
	for seed := range 12 {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			m := erratic{harness: w, dice: newDice(uint64(seed), 1), joins: seed%4 == 1}

			// Each seed has another combination of settings. The limits are small, so that payloads are dropped and keys spill.
			cfg.Order = []spec.Order{spec.OrderKey, spec.OrderNone, spec.OrderTotal}[seed%3]
			cfg.OnKeyFailure = []string{"park", "skip"}[seed%2]
			cfg.MemoryBytes = 12_000
			cfg.MaxWaiting = 40
			cfg.Emitter.Batch.Events = 1 + seed%4*2
			cfg.Emitter.Retry.MaxAttempts = 12
			if seed >= 10 {
				cfg.Semantics = spec.AtMostOnce
			}

			// Most events have the key 1, which fails at first.
			for range 100 {
				events := 1 + m.dice.roll(min(3, cfg.Emitter.Batch.Events))
				key := uint64(max(1, m.dice.roll(8)-3))
				w.addBatchOf(events, key)
			}
			w.batches[7].Deliveries[0].Poison = true
			all := int(w.batches[99].Last)

			w.control = NewControl()
			w.deliver = m.respond
			w.source = m.failsOneIn(30)
			w.write = m.failsOneIn(4)
			w.propose = func([]Outcome) error { return m.failsOneIn(10)() }
			stop := w.startWith(cfg, m)

			// Check the counters until every event is resolved. The pauses grow, so that long backoffs need few checks.
			for !t.Failed() && w.resolvedCount() < all {
				require.Less(t, time.Since(w.began), 3*time.Hour, "seed %d", seed)
				w.inLoop(func(r *runner) {
					r.assertCountersAndLimits(t, seed)
					r.push().releaseHeld(time.Now()) // as an operator would
				})
				time.Sleep(170*time.Millisecond + time.Since(w.began)/100)
			}

			time.Sleep(time.Minute)
			w.inLoop(func(r *runner) {
				assert.Zero(t, r.counts(), "seed %d", seed)
				assert.Zero(t, r.capacityUsed(), "seed %d", seed)
				assert.Zero(t, r.deps.Budget.Used(), "seed %d", seed)
				assert.Zero(t, r.slots.used, "seed %d", seed)
				assert.Zero(t, r.admitted.len(), "seed %d", seed)
				assert.Empty(t, r.lanes.byKey, "seed %d", seed)
				assert.Empty(t, r.stuck, "seed %d", seed)
				assert.Empty(t, r.push().chooser.throttled, "seed %d", seed)
				assert.Empty(t, r.spill.byKey, "seed %d", seed)
			})
			stopCleanly(t, stop)
		})
	}
}

func (w *harness) resolvedCount() (n int) {
	w.locked(func() { n = len(w.resolved) })
	return n
}

// assertCountersAndLimits asserts that the Run's counters are right and within their limits, and that its batches are in log order.
func (r *runner) assertCountersAndLimits(t *testing.T, seed int) {
	got := r.counts()
	all := r.admitted.all()
	assert.Equal(t, r.recount(), got, "seed %d", seed)
	assert.LessOrEqual(t, got.loaded+got.reloading, r.cfg.MemoryBytes+2*weight(make([]Delivery, 4)), "seed %d", seed)
	assert.LessOrEqual(t, r.slots.used, r.slots.size, "seed %d", seed)
	assert.True(t, slices.IsSortedFunc(all, func(a, b *trackedBatch) int { return int(a.first) - int(b.first) }), "seed %d", seed)
	assert.False(t, slices.ContainsFunc(all, func(batch *trackedBatch) bool { return len(batch.history) > historyKept }), "seed %d", seed)
}

// weight is the size that events are charged against the memory limit. Adding three bytes to any field adds three to it.
func TestEveryByteOfAnEventCountsAgainstTheMemory(t *testing.T) {
	w := newHarness(t)
	w.addEvent()
	e := &w.batches[0].Deliveries[0].Event
	e.SetKey("k")
	x := &e.Extensions[0]

	for i, field := range []*string{&e.ID, &e.Source, &e.Type, &e.Subject, &e.Time, &e.DataContentType, &e.DataSchema, &x.Name, &x.Value} {
		before := weight(w.batches[0].Deliveries)
		*field += "abc"
		require.Equal(t, before+3, weight(w.batches[0].Deliveries), i)
	}

	before := weight(w.batches[0].Deliveries)
	e.Data = append(e.Data, "abc"...)
	require.Equal(t, before+3, weight(w.batches[0].Deliveries))

	// So do the reason and the response of a remembered attempt.
	attempt := delivery.Attempt{Reason: "no", Body: untrusted.Stored([]byte("abc"))}
	require.Equal(t, attemptBytes(delivery.Attempt{})+len("no")+len("abc"), attemptBytes(attempt))
}

// A dead letter lists the last historyKept attempts at its event. If that history does not fit into the memory limit, it
// lists only the final attempt.
func TestADeadLetterHasItsLatestAttemptsAndOnlyTheLastWhenMemoryIsShort(t *testing.T) {
	for memory, kept := range map[int]int{1 << 20: historyKept, 600: 1} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			const attempts = 12
			cfg.MemoryBytes = memory
			cfg.Emitter.Retry.MaxAttempts = attempts
			w.addEvent()

			// Each reason is the number of its attempt, padded so that a history outgrows the smaller memory.
			w.deliver = func(context.Context, *Batch) Result {
				return Result{
					Class:  delivery.ClassTransient,
					Status: 500,
					Reason: fmt.Sprintf("%250d", len(w.sendTimesOf("c1"))),
					Body:   untrusted.Stored([]byte("body")),
				}
			}

			stop := w.startTo(cfg, w.targetWithoutBreaker(cfg))
			time.Sleep(time.Hour)
			stopCleanly(t, stop)

			l := w.letters[0]
			require.Len(t, l.History, kept)
			require.Equal(t, fmt.Sprintf("%250d", attempts-kept+1), l.History[0].Reason)
			require.Positive(t, l.History[0].Body.Len())
			sentAt := w.sendTimesOf("c1")
			require.Equal(t, sentAt[attempts-1]-sentAt[0], l.LastFailed.Sub(l.FirstFailed), "the times span all attempts")
		})
	}
}

// While the oldest batch keeps failing, the Run must still forget the delivered batches behind it.
func TestFinishedBatchesDoNotPileUpBehindOneThatWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvents(3000)
		w.control = NewControl()
		w.forgetful = true
		w.deliver = func(_ context.Context, b *Batch) Result {
			return Result{OK: b.First > 1, Class: delivery.ClassTransient}
		}

		stop := w.start(config())
		time.Sleep(time.Minute)
		require.Equal(t, 2999, w.resolvedCount())

		// Besides the failing batch, the Run keeps up to 1024 finished ones before it sweeps them out.
		w.inLoop(func(r *runner) {
			assert.LessOrEqual(t, r.admitted.len(), 1025)
			assert.NotNil(t, r.find(1))
		})
		stopCleanly(t, stop)
	})
}

// A batch's history holds at most historyKept failed attempts. The byte counter follows it exactly, even when we add to a
// full history or remove from an empty one.
func TestHistoriesCountTheirBytesWhileAttemptsComeAndGo(t *testing.T) {
	m := newMemory(1<<20, budgetForBatches(0))
	batch := new(trackedBatch)
	requireHistoryLength := func(want int) {
		require.Equal(t, want, len(batch.history))
		require.Equal(t, want*attemptBytes(delivery.Attempt{}), m.remembered)
	}

	for n := range historyKept + 2 {
		m.remember(batch, Outcome{}, untrusted.Text{})
		requireHistoryLength(min(n+1, historyKept))
	}

	for n := range historyKept + 2 {
		m.forgetLatest(batch)
		requireHistoryLength(max(0, historyKept-n-1))
	}
}

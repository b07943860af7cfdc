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

// look calls f in the loop of the harness's Run.
func (w *harness) look(f func(*runner)) {
	done := make(chan struct{})
	require.NoError(w.t, w.control.call(w.t.Context(), func(r *runner) { defer close(done); f(r) }))
	<-done
}

// counts are the numbers by which a Run keeps its bounds.
type counts struct{ waiting, loaded, reloading, remembered, limited, givingUp, retries, awaited, spilled int }

func (r *runner) counts() counts {
	return counts{
		r.waiting, r.memory.loaded, r.memory.reloading, r.memory.remembered, r.push().limited, r.push().givingUp, r.slots.retries, r.outbox.awaited, r.spill.count,
	}
}

func (r *runner) recount() (c counts) {
	one := map[bool]int{true: 1}
	for _, batch := range r.admitted.all() {
		c.waiting, c.limited, c.givingUp, c.retries = c.waiting+one[batch.phase != phaseFinished], c.limited+one[batch.pushed.limited], c.givingUp+one[batch.phase == phaseGivingUp], c.retries+one[batch.phase == phaseRetrying]
		c.loaded += weight(batch.deliveries)
		if batch.chargedTo != nil && batch.deliveries == nil {
			c.reloading += batch.bytes
		}
		for _, a := range batch.history {
			c.remembered += attemptBytes(a)
		}
	}
	for _, rep := range r.outbox.queued {
		c.awaited += one[rep.awaited()]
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
	failure := transient()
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

func (m erratic) sometimes(oneIn int) func() error {
	return func() error { return map[bool]error{true: errRejected}[m.dice.roll(oneIn) == 0] }
}

// A count that drifts lets a Run outgrow its limits, or stops it for good.
func TestWhateverFailsARunCountsWhatItHoldsAndEndsWithNothing(t *testing.T) {
	for seed := range 12 {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			m := erratic{w, newDice(uint64(seed), 1), seed%4 == 1}
			cfg.Order = []spec.Order{spec.OrderKey, spec.OrderNone, spec.OrderTotal}[seed%3]
			cfg.OnKeyFailure, cfg.MemoryBytes, cfg.MaxWaiting = []string{"park", "skip"}[seed%2], 12_000, 40
			cfg.Emitter.Batch.Events, cfg.Emitter.Retry.MaxAttempts = 1+seed%4*2, 12
			if seed >= 10 {
				cfg.Semantics = spec.AtMostOnce
			}
			for range 100 {
				w.add(1+m.dice.roll(min(3, cfg.Emitter.Batch.Events)), uint64(max(1, m.dice.roll(8)-3)))
			}
			w.batches[7].Deliveries[0].Poison = true
			w.control, w.deliver, w.source, w.write = NewControl(), m.respond, m.sometimes(30), m.sometimes(4)
			w.propose = func([]Outcome) error { return m.sometimes(10)() }
			stop := w.startWith(cfg, m)
			for all := int(w.batches[99].Last); !t.Failed() && w.resolvedCount() < all; time.Sleep(170*time.Millisecond + time.Since(w.began)/100) {
				require.Less(t, time.Since(w.began), 3*time.Hour, "seed %d", seed)
				w.look(func(r *runner) {
					r.checkBounds(t, seed)
					r.push().releaseRejected(time.Now()) // as an operator would
				})
			}
			time.Sleep(time.Minute)
			w.look(func(r *runner) {
				assert.Zero(t, r.counts(), "seed %d", seed)
				assert.Zero(t, r.capacityUsed(), "seed %d", seed)
				assert.Zero(t, r.deps.Budget.Used(), "seed %d", seed)
				assert.Zero(t, r.slots.used+r.admitted.len()+len(r.lanes.byKey)+len(r.stuck)+len(r.push().chooser.throttled)+len(r.spill.byKey), "seed %d", seed)
			})
			noError(t, stop)
		})
	}
}

func (w *harness) resolvedCount() (n int) {
	w.set(func() { n = len(w.resolved) })
	return n
}

func (r *runner) checkBounds(t *testing.T, seed int) {
	got, all := r.counts(), r.admitted.all()
	assert.Equal(t, r.recount(), got, "seed %d", seed)
	assert.LessOrEqual(t, got.loaded+got.reloading, r.cfg.MemoryBytes+2*weight(make([]Delivery, 4)), "seed %d", seed)
	assert.LessOrEqual(t, r.slots.used, r.slots.size, "seed %d", seed)
	assert.True(t, slices.IsSortedFunc(all, func(a, b *trackedBatch) int { return int(a.first) - int(b.first) }), "seed %d", seed)
	assert.False(t, slices.ContainsFunc(all, func(batch *trackedBatch) bool { return len(batch.history) > historyKept }), "seed %d", seed)
}

func TestEveryByteOfAnEventCountsAgainstTheMemory(t *testing.T) {
	w := newHarness(t)
	w.add(1)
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
	require.Equal(t, attemptBytes(delivery.Attempt{})+5, attemptBytes(delivery.Attempt{Reason: "no", Body: untrusted.Stored([]byte("abc"))}))
}

func TestADeadLetterHasItsLatestAttemptsAndOnlyTheLastWhenMemoryIsShort(t *testing.T) {
	for memory, kept := range map[int]int{1 << 20: historyKept, 600: 1} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.MemoryBytes, cfg.Emitter.Retry.MaxAttempts = memory, 12
			w.add(1)
			w.deliver = func(context.Context, *Batch) Result {
				return Result{Class: delivery.ClassTransient, Status: 500, Reason: fmt.Sprintf("%250d", len(w.sent("c1"))), Body: untrusted.Stored([]byte("body"))}
			}
			stop := w.startTo(cfg, w.targetWithoutBreaker(cfg))
			time.Sleep(time.Hour)
			noError(t, stop)
			l := w.letters[0]
			require.Len(t, l.History, kept)
			require.Equal(t, fmt.Sprintf("%250d", 13-kept), l.History[0].Reason)
			require.Positive(t, l.History[0].Body.Len())
			require.Equal(t, w.sent("c1")[11]-w.sent("c1")[0], l.LastFailed.Sub(l.FirstFailed))
		})
	}
}

func TestFinishedBatchesDoNotPileUpBehindOneThatWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		for range 3000 {
			w.add(1)
		}
		w.control, w.forgetful = NewControl(), true
		w.deliver = func(_ context.Context, b *Batch) Result {
			return Result{OK: b.First > 1, Class: delivery.ClassTransient}
		}
		stop := w.start(config())
		time.Sleep(time.Minute)
		require.Equal(t, 2999, w.resolvedCount())
		w.look(func(r *runner) {
			assert.LessOrEqual(t, r.admitted.len(), 1025)
			assert.NotNil(t, r.find(1))
		})
		noError(t, stop)
	})
}

func TestHistoriesCountTheirBytesWhileAttemptsComeAndGo(t *testing.T) {
	m, batch := newMemory(1<<20, trackingOnly(0)), new(trackedBatch)
	check := func(want int) {
		require.Equal(t, []int{want, want * attemptBytes(delivery.Attempt{})}, []int{len(batch.history), m.remembered})
	}
	for n := range historyKept + 2 {
		m.remember(batch, Outcome{}, untrusted.Text{})
		check(min(n+1, historyKept))
	}
	for n := range historyKept + 2 {
		m.forgetLatest(batch)
		check(max(0, historyKept-n-1))
	}
}

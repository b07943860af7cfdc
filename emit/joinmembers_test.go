package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// joining returns an idle runner with one slot, which has admitted five batches of one key and may join them all.
func (w *harness) joining(order spec.Order) *runner {
	cfg := joinConfig(order)
	cfg.Emitter.Concurrency = 1
	r := w.idleRunner(cfg)
	r.setTarget(NewTarget(cfg, joiner{w}, w, nil))
	r.push().joinLimit = 8
	w.addAlike(5, 1)
	for _, b := range w.batches {
		r.admit(b)
	}
	return r
}

func (r *runner) attemptOnce() {
	r.push().startAttempts(time.Now())
	(<-r.results)()
}

func TestAJoinTakesBatchesAlongUpToEachOfItsLimits(t *testing.T) {
	drop := func(r *runner) {
		for _, batch := range r.admitted.all() {
			r.memory.unload(batch)
		}
	}
	for name, c := range map[string]struct {
		change             func(*runner)
		unordered, ordered int
	}{
		"no limit":             {func(*runner) {}, 5, 5},
		"a slow start":         {func(r *runner) { r.push().joinLimit = 2 }, 2, 2},
		"events":               {func(r *runner) { r.cfg.Emitter.Batch.Events = 3 }, 3, 3},
		"dropped events":       {func(r *runner) { drop(r); r.cfg.Emitter.Batch.Events = 3 }, 3, 3},
		"bytes":                {func(r *runner) { r.cfg.Emitter.Batch.Bytes = 4000 }, 4, 4},
		"memory":               {func(r *runner) { drop(r); r.memory.limit = 3000 }, 3, 3},
		"memory for one":       {func(r *runner) { drop(r); r.memory.limit = 1000 }, 1, 1},
		"a suspect leader":     {func(r *runner) { r.find(1).pushed.alone = true }, 1, 1},
		"a suspect member":     {func(r *runner) { r.find(3).pushed.alone = true }, 2, 2},
		"a member that failed": {func(r *runner) { r.find(3).attempts = 1 }, 5, 2},
		"retries": {func(r *runner) {
			r.push().schedule.retries, r.push().schedule.firstAttempts = r.push().schedule.firstAttempts, r.push().schedule.retries
		}, 5, 1},
	} {
		for order, want := range map[spec.Order]int{spec.OrderNone: c.unordered, spec.OrderKey: c.ordered} {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				r := w.joining(order)
				c.change(r)
				r.attemptOnce()
				require.Equal(t, []uint64{1, 2, 3, 4, 5}[:want], w.sentSeqs(), "%s, order %s", name, order)
				require.Equal(t, []int{want, 0}, []int{r.outbox.uncommitted(), r.memory.reloading}, "%s, order %s", name, order)
			})
		}
	}
}

func TestAJoinThatFailsWholeCostsNoAttemptAndJoinsStartSmallAgain(t *testing.T) {
	each := map[uint64]sink.Failure{}
	for seq := range uint64(5) {
		each[seq+1] = sink.Failure{Class: delivery.ClassTransient}
	}
	for _, response := range []Result{
		{Class: delivery.ClassPermanent, Reason: "not\nnow"}, {Failures: each, Reason: "not\nnow"}, {NotMade: true, Reason: "not now"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			r := w.joining(spec.OrderNone)
			w.deliver = result(response)
			r.attemptOnce()
			require.Zero(t, r.outbox.uncommitted()+r.letters.unwritten()+r.push().deferred())
			require.Equal(t, !response.NotMade, r.inspect(1, 1).LastFailure == "not now")
			w.deliver = result(Result{OK: true})
			for i, want := range [][]uint64{{1}, {2, 3}, {4, 5}} {
				r.attemptOnce()
				require.Equal(t, want, w.sends[i+1].seqs)
			}
		})
	}
}

func TestAJoinHasItsEventsInLogOrderAndReadsNoneAgainThatAreInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		r := w.joining(spec.OrderNone)
		r.push().schedule.firstAttempts.push(r.push().schedule.firstAttempts.pop())
		w.source = func() error { return errRejected }
		w.deliver = result(Result{Failures: map[uint64]sink.Failure{2: {Class: delivery.ClassTransient}, 4: {Class: delivery.ClassTransient}}})
		r.attemptOnce()
		require.Equal(t, []uint64{1, 2, 3, 4, 5}, w.sentSeqs())
		require.Equal(t, 16, r.push().joinLimit, "a response for each event lets joins grow")
		require.Equal(t, 2000, r.memory.loaded, "delivered events free their memory before the commit")
		time.Sleep(time.Second)
		r.push().schedule.promoteDue(time.Now())
		r.attemptOnce()
		require.Equal(t, []uint64{2, 4}, w.sends[1].seqs, "the retries join too")
	})
}

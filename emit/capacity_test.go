package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestARunGoesBeyondItsLimitOnlyIfHalfOfItsBatchesFailAndNoneIsReady(t *testing.T) {
	for name, c := range map[string]struct {
		waiting, later, due, behind, ready int
		want                               bool
	}{
		"below the limit": {11, 0, 0, 0, 1, true},
		"at the limit":    {12, 0, 0, 0, 0, false},
		"half fail":       {12, 1, 2, 3, 0, true},
		"fewer fail":      {13, 1, 2, 3, 0, false},
		"one is ready":    {12, 1, 2, 3, 1, false},
	} {
		r := newHarness(t).idleRunner(config())
		r.push().schedule = *chooserOf(c.ready, c.due).schedule
		r.cfg.MaxWaiting, r.waiting, r.behindStuck, r.push().schedule.notDue = 12, c.waiting, c.behind, make(retryHeap, c.later)
		require.Equal(t, c.want, r.hasCapacity(), name)
	}
}

func TestOnlyTheLongBacklogOfAFailingKeyIsSetAsideAndOnlyWhenCapacityIsShort(t *testing.T) {
	shortCapacity := func(r *runner, waiting int) {
		r.cfg.MaxWaiting, r.waiting, r.deps.Budget = 1<<20, waiting, trackingOnly(0)
	}
	otherKeys := func(r *runner, n uint64) {
		for key := range n {
			r.spill.byKey[100+key] = new(fifo[uint64])
			r.spill.count++
		}
	}
	for name, c := range map[string]struct {
		change func(*runner, *Batch)
		want   bool
	}{
		"half of its limit":                {func(*runner, *Batch) {}, true},
		"less":                             {func(r *runner, _ *Batch) { r.waiting-- }, false},
		"less, beside a spill":             {func(r *runner, _ *Batch) { r.waiting--; otherKeys(r, 1) }, false},
		"a full node":                      {func(r *runner, _ *Batch) { shortCapacity(r, ownCapacity/2) }, true},
		"small on a full node":             {func(r *runner, _ *Batch) { shortCapacity(r, ownCapacity/2-1) }, false},
		"a short lane":                     {func(r *runner, _ *Batch) { r.lanes.byKey[7] = r.lanes.byKey[7][:spillLane-1] }, false},
		"a slow key":                       {func(r *runner, _ *Batch) { r.admitted.front().attempts = 0 }, false},
		"a slow key of a queue":            {func(r *runner, _ *Batch) { r.admitted.front().attempts, r.mode = 0, newPull(r) }, true},
		"several events":                   {func(_ *runner, b *Batch) { b.Last++ }, false},
		"too many keys":                    {func(r *runner, _ *Batch) { otherKeys(r, spillKeys) }, false},
		"too many batches":                 {func(r *runner, _ *Batch) { r.spill.count = spillBatches }, false},
		"without order or a throttled key": {func(r *runner, _ *Batch) { r.cfg.Order = spec.OrderNone }, false},
	} {
		w, cfg := newHarness(t), config()
		cfg.Order, cfg.MaxWaiting = spec.OrderKey, 2*spillLane
		w.addAlike(spillLane+1, 7)
		r := w.idleRunner(cfg)
		for _, b := range w.batches[:spillLane] {
			r.admit(b)
		}
		r.admitted.front().attempts = 1
		c.change(r, &w.batches[spillLane])
		require.Equal(t, c.want, r.trySpill(&w.batches[spillLane]), name)
	}
}

func TestABatchThatCanNeitherJoinNorPassTheSpillIsReadOnlyOnceASecond(t *testing.T) {
	for _, c := range []struct {
		order   spec.Order
		spilled int
		keys    []uint64
		waits   bool
	}{{spec.OrderKey, 1, []uint64{7, 8}, true}, {spec.OrderKey, spillBatches, []uint64{7}, true}, {spec.OrderNone, 1, []uint64{7, 8}, false}} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Order = c.order
			w.add(1, 7)
			w.add(2, c.keys...)
			r := w.idleRunner(cfg)
			r.spill.count, r.spill.byKey[7], r.reader.next.c = c.spilled, &fifo[uint64]{items: []uint64{1}}, w.batches[1]
			r.onRead()
			require.Equal(t, []bool{c.waits, c.waits}, []bool{r.waiting == 0, !r.reader.ready(time.Now().Add(time.Second - 1))}, "%+v", c)
		})
	}
}

func TestTheSpillIsReadOneBatchAtATimeAndForgottenOnceItIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		r := w.idleRunner(config())
		w.source = func() error { return errRejected }
		r.spill.count, r.spill.byKey = 3, map[uint64]*fifo[uint64]{7: {items: []uint64{1, 3}}, 8: {items: []uint64{2}}}
		r.refill(time.Now())
		synctest.Wait()
		require.Len(t, r.reader.done, 1)
		r.cfg.Resolved = func(_, _ uint64) bool { return true }
		r.onRefill(<-r.reader.done)
		r.refill(time.Now())
		require.Equal(t, spill{byKey: map[uint64]*fifo[uint64]{}, expiresAt: map[uint64]int64{}}, r.spill)
	})
}

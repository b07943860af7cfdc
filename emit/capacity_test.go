package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

// A Run may track more than MaxWaiting batches only to find something to send behind failing ones.
func TestARunGoesBeyondItsLimitOnlyIfHalfOfItsBatchesFailAndNoneIsReady(t *testing.T) {
	const limit = 12
	for name, c := range map[string]struct {
		tracked      int
		sixFail      bool
		ready        int // batches that await their first attempt
		wantCapacity bool
	}{
		"below the limit":             {tracked: limit - 1, ready: 1, wantCapacity: true},
		"at the limit":                {tracked: limit, wantCapacity: false},
		"half fail":                   {tracked: limit, sixFail: true, wantCapacity: true},
		"fewer than half fail":        {tracked: limit + 1, sixFail: true, wantCapacity: false},
		"half fail, but one is ready": {tracked: limit, sixFail: true, ready: 1, wantCapacity: false},
	} {
		r := newHarness(t).runnerWithoutLoop(config())
		r.cfg.MaxWaiting = limit
		r.waiting = c.tracked
		queues := &r.push().schedule
		queues.firstAttempts.items = make([]*trackedBatch, c.ready)

		// A batch counts as failing during its backoff, when its retry is due, and behind a failed batch of its key.
		if c.sixFail {
			queues.notDue = make(retryHeap, 1)
			queues.retries.items = make([]*trackedBatch, 2)
			r.behindStuck = 3
		}

		require.Equal(t, c.wantCapacity, r.hasCapacity(), name)
	}
}

// The spill keeps only a batch's sequence number, so that one failing key cannot use up the capacity of all keys. That costs
// a second read, so a key starts to spill only if several conditions hold. Each subtest varies one of them.
func TestOnlyTheLongBacklogOfAFailingKeyIsSetAsideAndOnlyWhenCapacityIsShort(t *testing.T) {
	const key = 7

	// failingKey returns a runner that just meets the conditions, and the key's next batch. The key has spillLane batches,
	// the first of them has failed, and they take half of MaxWaiting.
	failingKey := func(t *testing.T) (*runner, *Batch) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.MaxWaiting = 2 * spillLane
		w.addKilobyteEvents(spillLane+1, key)

		r := w.runnerWithoutLoop(cfg)
		for _, b := range w.batches[:spillLane] {
			r.admit(b)
		}
		r.admitted.front().attempts = 1
		return r, &w.batches[spillLane]
	}

	t.Run("it spills when the Run has used half of its limit", func(t *testing.T) {
		r, next := failingKey(t)
		require.True(t, r.trySpill(next))
	})

	t.Run("not below half of the limit", func(t *testing.T) {
		r, next := failingKey(t)
		r.waiting--
		require.False(t, r.trySpill(next))

		r.putInSpill(key+1, 100)
		require.False(t, r.trySpill(next), "even if another key has spilled")
	})

	t.Run("on a node without spare memory, half of the Run's own capacity is enough", func(t *testing.T) {
		r, next := failingKey(t)
		r.cfg.MaxWaiting = 1 << 20
		r.deps.Budget = budgetForBatches(0)

		r.waiting = ownCapacity/2 - 1
		require.False(t, r.trySpill(next))

		r.waiting++
		require.True(t, r.trySpill(next))
	})

	t.Run("not if the key's backlog is short", func(t *testing.T) {
		r, next := failingKey(t)
		r.lanes.byKey[key] = r.lanes.byKey[key][:spillLane-1]
		require.False(t, r.trySpill(next))
	})

	t.Run("not if the key is merely slow, except in a queue", func(t *testing.T) {
		r, next := failingKey(t)
		r.admitted.front().attempts = 0
		require.False(t, r.trySpill(next))

		r.mode = newPull(r)
		require.True(t, r.trySpill(next), "a queue cannot tell a slow key from a failing one")
	})

	t.Run("not if the batch has several events", func(t *testing.T) {
		r, next := failingKey(t)
		next.Last++
		require.False(t, r.trySpill(next))
	})

	t.Run("not if the spill has its maximum of keys", func(t *testing.T) {
		r, next := failingKey(t)
		for i := range uint64(spillKeys) {
			r.putInSpill(key+1+i, 100+i)
		}
		require.False(t, r.trySpill(next))
	})

	t.Run("not if the spill has its maximum of batches", func(t *testing.T) {
		r, next := failingKey(t)
		r.spill.count = spillBatches
		require.False(t, r.trySpill(next))
	})

	t.Run("not without order, where a failure blocks no other event", func(t *testing.T) {
		r, next := failingKey(t)
		r.cfg.Order = spec.OrderNone
		require.False(t, r.trySpill(next))
	})
}

// The spill holds the backlog of a stuck key as bare sequence numbers. A later batch of that key that cannot be added to it,
// and may not overtake it, stays in the log. The reader then pauses for a second, so that it does not spin.
func TestABatchThatCanNeitherJoinNorPassTheSpillIsReadOnlyOnceASecond(t *testing.T) {
	const spilledKey, otherKey = 7, 8
	for name, c := range map[string]struct {
		order     spec.Order
		spillFull bool
		keys      []uint64 // of the batch that is read
		waits     bool
	}{
		"a batch with two keys cannot spill": {order: spec.OrderKey, keys: []uint64{spilledKey, otherKey}, waits: true},
		"the spill is full":                  {order: spec.OrderKey, spillFull: true, keys: []uint64{spilledKey, spilledKey}, waits: true},
		"without order it may pass":          {order: spec.OrderNone, keys: []uint64{spilledKey, otherKey}, waits: false},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			cfg.Order = c.order
			w.addEventWithKey(spilledKey)
			w.addBatchWithKeys(c.keys...)

			r := w.runnerWithoutLoop(cfg)
			r.putInSpill(spilledKey, 1)
			if c.spillFull {
				r.spill.count = spillBatches
			}

			r.finishRead(w.batches[1])

			leftInLog := r.waiting == 0
			require.Equal(t, c.waits, leftInLog, name)
			pausesForASecond := !r.reader.ready(time.Now().Add(time.Second - time.Nanosecond))
			require.Equal(t, c.waits, pausesForASecond, name)
		})
	}
}

// The spill holds only the sequence numbers of the batches behind a stuck key, and readSpilled reads them back from the log. It
// runs one read at a time, and drops keys whose events were all discarded.
func TestTheSpillIsReadOneBatchAtATimeAndForgottenOnceItIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keyA, keyB = 7, 8
		w := newHarness(t)
		w.source = func() error { return errRejected }
		r := w.runnerWithoutLoop(config())
		r.putInSpill(keyA, 1, 3)
		r.putInSpill(keyB, 2)

		r.readSpilled(time.Now())
		synctest.Wait()
		require.Len(t, r.reader.done, 1, "only one read starts, although both keys could move")

		// An operator discards everything. One key is forgotten when its read fails, and the other before it is read.
		r.cfg.Resolved = func(_, _ uint64) bool { return true }
		r.onSpilledRead(<-r.reader.done)
		r.readSpilled(time.Now())

		empty := spill{byKey: map[uint64]*fifo[uint64]{}, expiresAt: map[uint64]int64{}}
		require.Equal(t, empty, r.spill)
	})
}

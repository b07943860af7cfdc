package emit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// addKilobyteEvents adds n batches of one event, which counts as exactly 1000 bytes of memory.
func (w *harness) addKilobyteEvents(n int, key uint64) {
	for range n {
		w.addEventWithKey(key)
		d := w.batches[len(w.batches)-1].Deliveries
		d[0].Event.Data = nil
		d[0].Event.Data = make([]byte, 1000-weight(d))
	}
}

// readAhead lets an idle runner read until it wants no more, and returns the number of reads. The log must have more.
func (r *runner) readAhead() (reads int) {
	for r.startReads(time.Now()); r.reader.busy; r.startReads(time.Now()) {
		<-r.reader.done
		r.onRead()
		reads++
	}
	return reads
}

// An emitter reads batches from the log ahead of sending them, until it meets one of several limits. Each case makes another
// limit the tightest, and checks how many batches are read and how many keep their payloads.
func TestAnEmitterReadsAheadOnlyAsFarAsItCanUse(t *testing.T) {
	// Each event weighs 1000 bytes. Batches that may wait for long keep their payloads in only half of the memory.
	const tenEvents = 10_000
	totalOrder := func(r *runner) {
		r.cfg.Order = spec.OrderTotal
		r.lanes.order = spec.OrderTotal
	}

	// After a burst of failures, an emitter reads on up to MaxWaiting in search of events that succeed.
	search := func(r *runner) {
		r.push().chooser.headFailures = burstFailures
		r.cfg.MaxWaiting = 70
		r.cfg.Emitter.Batch.Events = 1
	}
	joins := func(r *runner) { r.setTarget(NewTarget(r.cfg, joiningSink{}, r.deps.Lease, nil)) }

	for name, c := range map[string]struct {
		change func(*runner)
		reads  int
		loaded int // payloads that stay in memory
	}{
		"at least 32 batches": {change: func(*runner) {}, reads: 32, loaded: 32},
		"two for each slot":   {change: func(r *runner) { r.slots.size = 20 }, reads: 40, loaded: 40},
		"little memory":       {change: func(r *runner) { r.memory.limit = tenEvents }, reads: 10, loaded: 10},
		"a small window":      {change: func(r *runner) { r.cfg.Window = 5 }, reads: 5, loaded: 5},
		"few may wait":        {change: func(r *runner) { r.cfg.MaxWaiting = 7 }, reads: 7, loaded: 7},
		"a volume that fails": {change: func(r *runner) { r.letters.blocked = true }, reads: 0},
		"a volume that lags":  {change: func(r *runner) { r.letters.queued = make([]unwrittenLetter, 64) }, reads: 0},
		"a stop":              {change: func(r *runner) { r.stop.stopping = true }, reads: 0},
		"total order":         {change: totalOrder, reads: totalAhead, loaded: totalAhead},
		"total order, little memory": {
			change: func(r *runner) {
				totalOrder(r)
				r.cfg.MemoryBytes = tenEvents
				r.memory.limit = tenEvents
			},
			reads:  5,
			loaded: 5,
		},
		"a search": {
			change: func(r *runner) {
				search(r)
				r.memory.limit = tenEvents
			},
			reads:  70,
			loaded: 5,
		},
		"no search among large batches": {
			change: func(r *runner) {
				search(r)
				r.cfg.Emitter.Batch.Events = 50
			},
			reads:  32,
			loaded: 32,
		},
		"enough to fill a join": {
			change: func(r *runner) {
				joins(r)
				r.cfg.Emitter.Batch.Events = 50
			},
			reads:  50,
			loaded: 50,
		},
		"a blocked key": {
			change: func(r *runner) {
				r.cfg.Order = spec.OrderKey
				r.lanes.order = spec.OrderKey
				r.cfg.MaxWaiting = 60
				r.memory.limit = tenEvents
			},
			reads:  60,
			loaded: 5,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addKilobyteEvents(c.reads+1, sameKey)
			r := w.runnerWithoutLoop(config())
			c.change(r)

			reads := r.readAhead()
			require.Equal(t, c.reads, reads, name)
			require.Equal(t, c.loaded, r.memory.loaded/1000, name)
		})
	}
}

func TestAnEventForAnotherEmitterIsClosedWithoutAnAttemptOrADeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addBatchOf(3)
		w.batches[0].Deliveries[1].Foreign = true
		w.control = NewControl()

		stop := w.start(config())
		time.Sleep(time.Second)
		w.inLoop(func(r *runner) { assert.Zero(t, r.counts()) })
		stopCleanly(t, stop)

		require.ElementsMatch(t, []string{"send c1", "delivered 1-1", "filtered 2-2", "delivered 3-3"}, w.steps())
		require.Equal(t, []uint64{1, 3}, w.sentSeqs())
	})
}

// A waiting batch may drop its payload, and must then reload it from the log. The reload waits until it fits into the memory
// limit, unless nothing is running that could free memory.
func TestAReloadWaitsForMemoryThatOthersWillFreeAndRetriesLeaveAQuarter(t *testing.T) {
	// Of 1000 bytes, 700 are free. A retry beside another retry must leave 250 of them to new events.
	for name, c := range map[string]struct {
		attempts                   uint32 // earlier attempts at the batch that is reloaded
		inFlight, retries, letters int    // what else the Run is sending or writing
		largest                    int    // the largest of the sizes below that may be reloaded
	}{
		"nothing else runs":          {attempts: 1, largest: 2000},
		"beside a dead letter":       {letters: 1, largest: 700},
		"a new event beside a retry": {inFlight: 1, retries: 1, largest: 700},
		"the only retry":             {attempts: 1, inFlight: 1, largest: 700},
		"a further retry":            {attempts: 1, inFlight: 1, retries: 1, largest: 450},
	} {
		r := newHarness(t).runnerWithoutLoop(config())

		// Waiting batches hold 200 bytes, and a running attempt is reloading another 100.
		r.memory.limit = 1000
		r.memory.loaded = 200
		r.memory.reloading = 100
		r.slots.used = c.inFlight
		r.slots.retries = c.retries
		r.letters.queued = make([]unwrittenLetter, c.letters)

		for _, bytes := range []int{450, 451, 700, 701, 2000} {
			dropped := &trackedBatch{attempts: c.attempts, bytes: bytes}
			_, ok := r.acquireMemory(dropped)
			require.Equal(t, bytes <= c.largest, ok, "%s, %d bytes", name, bytes)

			inMemory := &trackedBatch{attempts: c.attempts, bytes: bytes, deliveries: []Delivery{{}}}
			_, ok = r.acquireMemory(inMemory)
			require.True(t, ok, "a batch that has its payload needs no reload")
		}
	}
}

// If an operator discards a batch while its attempt is failing, the batch is not retried and all counters return to zero.
func TestABatchThatIsDiscardedDuringItsAttemptLeavesNothingBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		var discarded atomic.Bool
		w.control = NewControl()
		cfg.Resolved = func(_, _ uint64) bool { return discarded.Load() }
		w.deliver = func(context.Context, *Batch) Result {
			discarded.Store(true)
			return tooManyRequests(0)
		}
		w.addEvent()

		defer stopCleanly(t, w.start(cfg))
		time.Sleep(time.Minute)

		require.Equal(t, []string{"send c1"}, w.steps())
		w.inLoop(func(r *runner) { assert.Zero(t, r.counts()) })
	})
}

// A poison event (one that can never be delivered) is split from its batch. An operator can retry the remaining event even
// while the outcome of the poison cannot be committed.
func TestAnOperatorCanRetryTheRestOfABatchWhosePoisonIsNotCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderTotal
		w.control = NewControl()
		w.propose = func([]Outcome) error { return errRejected }
		w.deliver = func(context.Context, *Batch) Result { return Result{Class: delivery.ClassTransient, Reason: "busy"} }
		w.addBatchOf(2)
		w.batches[0].Deliveries[1].Poison = true

		stop := w.start(cfg)
		synctest.Wait()
		require.Equal(t, "busy", w.control.Retry(t.Context(), 1).Detail, "the retry has reached the destination")

		// The poison and the two failed attempts were never committed.
		require.ErrorContains(t, stop(), ": 3 left")
	})
}

// split separates deliverable events from poison, and detach takes some events out of a batch. Both copy the data, so that a
// small part does not keep the whole batch in memory.
func TestThePartsOfASplitBatchShareNoBytesWithIt(t *testing.T) {
	w := newHarness(t)
	w.addBatchOf(3)
	all := w.batches[0].Deliveries
	all[0].Poison = true
	all[2].Poison = true

	good, bad := split(all)
	rest := detach(all[1:])

	// Wipe the originals. The data of each event was its sequence number.
	for _, d := range all {
		clear(d.Event.Data)
	}

	require.Equal(t, "2", string(good[0].Event.Data))
	require.Equal(t, "1", string(bad[0].Event.Data))
	require.Equal(t, "3", string(rest[1].Event.Data))
	require.Equal(t, [][]Delivery{bad}, byReason(bad), "poison of one reason stays together")
}

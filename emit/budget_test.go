package emit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Spent returns a reason once a batch has reached max_attempts, or has been failing for the whole TTL. Time during which the
// emitter was paused does not count.
func TestRetriesAreUsedUpExactlyAtTheirLimits(t *testing.T) {
	retry := config().Emitter.Retry
	first := time.Unix(100, 0)
	retry.MaxAttempts = 3
	ttl := time.Duration(retry.TTL)

	for _, c := range []struct {
		attempts     uint32
		took, paused time.Duration
		spent        bool
	}{
		{attempts: 2, took: ttl - time.Nanosecond, spent: false},
		{attempts: 2, took: ttl, spent: true},
		{attempts: 2, took: ttl, paused: time.Nanosecond, spent: false},
		{attempts: 3, spent: true},
		{attempts: 4, spent: true},
		{attempts: 0, took: ttl, spent: false},
	} {
		tried := Tried{Attempts: c.attempts, FirstFailed: first, LastFailed: first.Add(c.took), Paused: c.paused, Class: delivery.ClassAuth}
		require.Equal(t, c.spent, Spent(retry, tried) != "", "%+v", c)
	}
}

func TestAPauseUnderAnEarlierOwnerCostsNoRetries(t *testing.T) {
	// The event first failed an hour ago, which is beyond the TTL unless the emitter was paused during that hour.
	for paused, want := range map[time.Duration]delivery.Kind{0: delivery.Dead, time.Hour: stillPending} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			hourAgo := time.Now().Add(-time.Hour)
			w.addEvent()
			w.deliver = alwaysRespond(transientFailure())
			w.prior[1] = Prior{Attempts: 1, FirstFailed: hourAgo, LastFailed: hourAgo, Paused: paused}

			w.runAndStop(config(), time.Minute)

			require.Equal(t, want, w.outcomeOf(1))
		})
	}
}

func TestAPauseDoesNotExhaustAParkedEvent(t *testing.T) {
	// The event's failures span a day, which is beyond the TTL and its further retries unless the emitter was paused.
	const day = 24 * time.Hour
	for paused, want := range map[time.Duration]delivery.Kind{0: stillPending, day: delivery.Delivered} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			cfg.Order = spec.OrderKey
			cfg.OnKeyFailure = "park"
			cfg.Emitter.Retry.MaxAttempts = 2
			cfg.Emitter.DeadLetter.MaxRetries = 3

			// It was parked at max_attempts, and has all of max_retries left.
			w.addEventWithKey(5)
			w.prior[1] = Prior{
				Attempts:    2,
				Class:       delivery.ClassTransient,
				Parked:      true,
				FirstFailed: time.Now().Add(-day),
				LastFailed:  time.Now(),
				Paused:      paused,
			}

			w.runAndStop(cfg, time.Hour)

			require.Equal(t, want, w.outcomeOf(1))
		})
	}
}

// An operator can ask to retry an event now. The request starts no attempt if that would break the order, if its batch
// already has such a request, or if the emitter is stopping.
func TestAnOperatorsRetryNeitherOvertakesNorDoublesAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderTotal
		r := w.runnerWithoutLoop(cfg)

		// The batches 1-2 and 3-4 have both failed under an earlier owner.
		for i := range 2 {
			w.addBatchOf(2)
			w.batches[i].Prior = Prior{Attempts: 1, FirstFailed: w.began, LastFailed: w.began}
			r.admit(w.batches[i])
		}

		// Event 3 may not overtake the first batch, and event 5 does not exist.
		response := make(chan ReplayStatus, 1)
		for _, seq := range []uint64{3, 5} {
			r.retryNow(seq, response)
			require.Equal(t, ReplayNotSent, (<-response).State)
		}

		// Events 1 and 2 share a batch, so the second request finds the first in progress.
		r.retryNow(2, make(chan ReplayStatus, 1))
		r.retryNow(1, response)
		require.Equal(t, ReplayInProgress, (<-response).State)

		// A stopping emitter leaves the request waiting.
		r.stop.stopping = true
		r.push().startRequested(time.Now())
		require.Equal(t, 1, r.push().requested.len())
		require.Zero(t, r.slots.used)
	})
}

// A batch whose read finishes after the stop is not queued for delivery. That includes a batch from the spill, which is the
// backlog of a stuck key that was set aside to be read again.
func TestAStoppingEmitterAdmitsNothingThatItHasRead(t *testing.T) {
	beginStopping := func(r *runner) { r.stop.stopping = true }
	cancelReads := func(r *runner) { r.reader.cancel() }

	for _, stop := range []func(*runner){beginStopping, cancelReads} {
		w := newHarness(t)
		w.addEvents(2)
		r := w.runnerWithoutLoop(config())
		r.putInSpill(sameKey, 1)

		// A read from the spill and a read from the log both return after the stop.
		stop(r)
		r.onSpilledRead(&readDone{spillKey: sameKey, c: w.batches[0]})
		r.finishRead(w.batches[1])

		require.Zero(t, r.waiting)
	}
}

// lateSource ends its reads a second after their contexts.
type lateSource struct{ ended atomic.Bool }

func (s *lateSource) Next(ctx context.Context, _ uint64) (Batch, error) {
	<-ctx.Done()
	time.Sleep(time.Second)
	s.ended.Store(true)
	return Batch{}, ctx.Err()
}

// Run returns only after its read from the log has ended, even if that read is slow to notice the cancellation.
func TestARunLeavesNoReadBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		source := new(lateSource)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		require.NoError(t, Run(ctx, config(), Deps{Source: source, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(config())}))
		require.True(t, source.ended.Load())
	})
}

// A Run may track ownCapacity batches for free. Beyond that it reserves room from the node's memory budget, capacityStep
// batches at a time, and takes no second step while the first has room.
func TestARunUsesUpItsReservationBeforeItReservesMore(t *testing.T) {
	r := newHarness(t).runnerWithoutLoop(config())
	r.cfg.MaxWaiting = 1

	// The batches wait behind a failed one, which allows the Run to exceed MaxWaiting.
	r.behindStuck = ownCapacity

	for _, step := range []struct{ waiting, wantReserved int }{
		{waiting: ownCapacity - 1, wantReserved: 0},
		{waiting: ownCapacity, wantReserved: capacityStep},
		{waiting: ownCapacity + 1, wantReserved: capacityStep},
	} {
		r.waiting = step.waiting
		require.True(t, r.hasCapacity())
		require.Equal(t, step.wantReserved, r.reservation.size)
	}
}

// A lane is the queue of batches with one order key. A batch with several keys waits in each of their lanes, and is free to
// be sent only at the front of them all.
func TestABatchIsInTheLaneOfEachOfItsKeysUntilAllAreFree(t *testing.T) {
	l := newLanes(spec.OrderKey)
	enter := func(keys ...uint64) (*trackedBatch, bool) {
		batch := new(trackedBatch)
		for _, k := range keys {
			batch.deliveries = append(batch.deliveries, Delivery{OrderKey: k})
		}
		return batch, l.enter(batch)
	}

	// Keys that differ only in their upper 32 bits have separate lanes.
	const keyA, keyB, keyC = 1, 1 + 1<<32, 3
	a, _ := enter(keyA)
	b, free := enter(keyB)
	require.True(t, free)

	// The mixed batch waits for a and b, and c waits for the mixed batch.
	mixed, _ := enter(noKey, keyA, keyA, keyB, keyC)
	c, free := enter(keyC)
	require.False(t, free)

	// A join reaches the mixed batch only after it has taken both a and b.
	all := func(*trackedBatch) bool { return true }
	walk := l.walk()
	require.Nil(t, walk.after(a, all))
	require.Same(t, mixed, walk.after(b, all))

	// Likewise, it is freed only when both have left.
	require.Empty(t, l.leave(b))
	require.Equal(t, []*trackedBatch{mixed}, l.leave(a))
	require.Equal(t, []*trackedBatch{c}, l.leave(mixed))
}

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

func TestRetriesAreUsedUpExactlyAtTheirLimits(t *testing.T) {
	retry, first := config().Emitter.Retry, time.Unix(100, 0)
	retry.MaxAttempts = 3
	ttl := time.Duration(retry.TTL)
	for _, c := range []struct {
		attempts     uint32
		took, paused time.Duration
		spent        bool
	}{{2, ttl - 1, 0, false}, {2, ttl, 0, true}, {2, ttl, 1, false}, {3, 0, 0, true}, {4, 0, 0, true}, {0, ttl, 0, false}} {
		tried := Tried{Attempts: c.attempts, FirstFailed: first, LastFailed: first.Add(c.took), Paused: c.paused, Class: delivery.ClassAuth}
		require.Equal(t, c.spent, Spent(retry, tried) != "", "%+v", c)
	}
}

func TestAPauseUnderAnEarlierOwnerCostsNoRetries(t *testing.T) {
	for paused, want := range map[time.Duration]delivery.Kind{0: delivery.Dead, time.Hour: 0} {
		synctest.Test(t, func(t *testing.T) {
			w, long := newHarness(t), time.Now().Add(-time.Hour)
			w.add(1)
			w.deliver, w.prior[1] = result(transient()), Prior{Attempts: 1, FirstFailed: long, LastFailed: long, Paused: paused}
			stop := w.start(config())
			time.Sleep(time.Minute)
			noError(t, stop)
			require.Equal(t, want, w.kind(1))
		})
	}
}

func TestAnOperatorsRetryNeitherOvertakesNorDoublesAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order = spec.OrderTotal
		r := w.idleRunner(cfg)
		for i := range 2 {
			w.add(2)
			w.batches[i].Prior = Prior{Attempts: 1, FirstFailed: w.began, LastFailed: w.began}
			r.admit(w.batches[i])
		}
		response := make(chan ReplayStatus, 1)
		for _, seq := range []uint64{3, 5} {
			r.retryNow(seq, response)
			require.Equal(t, ReplayNotDelivered, (<-response).State)
		}
		r.retryNow(2, make(chan ReplayStatus, 1))
		r.retryNow(1, response)
		require.Equal(t, ReplayInProgress, (<-response).State)
		r.stop.stopping = true
		r.push().startRequested(time.Now())
		require.Equal(t, []int{1, 0}, []int{r.push().requested.len(), r.slots.used}, "a stopping emitter starts nothing")
	})
}

func TestAStoppingEmitterAdmitsNothingThatItHasRead(t *testing.T) {
	for _, stop := range []func(*runner){func(r *runner) { r.stop.stopping = true }, func(r *runner) { r.reader.cancel() }} {
		w := newHarness(t)
		w.add(1)
		w.add(1)
		r := w.idleRunner(config())
		r.spill.count, r.spill.byKey[7], r.reader.next.c = 1, &fifo[uint64]{items: []uint64{1}}, w.batches[1]
		stop(r)
		r.onRefill(&readDone{spillKey: 7, c: w.batches[0]})
		r.onRead()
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

func TestARunLeavesNoReadBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, source := newHarness(t), new(lateSource)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, Run(ctx, config(), Deps{Source: source, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(config())}))
		require.True(t, source.ended.Load())
	})
}

func TestARunUsesUpItsReservationBeforeItReservesMore(t *testing.T) {
	r := newHarness(t).idleRunner(config())
	r.cfg.MaxWaiting = 1
	for i, reservation := range []int{0, capacityStep, capacityStep} {
		r.waiting, r.behindStuck = ownCapacity-1+i, ownCapacity
		require.True(t, r.hasCapacity())
		require.Equal(t, reservation, r.reservation.size)
	}
}

func TestABatchIsInTheLaneOfEachOfItsKeysUntilAllAreFree(t *testing.T) {
	l := newLanes(spec.OrderKey)
	enter := func(keys ...uint64) (*trackedBatch, bool) {
		batch := new(trackedBatch)
		for _, k := range keys {
			batch.deliveries = append(batch.deliveries, Delivery{OrderKey: k})
		}
		return batch, l.enter(batch)
	}
	one, _ := enter(1)
	far, free := enter(1 + 1<<32)
	require.True(t, free)
	both, _ := enter(0, 1, 1, 1+1<<32, 3)
	last, free := enter(3)
	require.False(t, free)
	all := func(*trackedBatch) bool { return true }
	walk := l.walk()
	require.Nil(t, walk.after(one, all), "a join takes no batch along that waits for another")
	require.Same(t, both, walk.after(far, all))
	require.Empty(t, l.leave(far))
	require.Equal(t, []*trackedBatch{both}, l.leave(one))
	require.Equal(t, []*trackedBatch{last}, l.leave(both))
}

package emit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestAnOperatorsRetryOfAllKeepsTheWaitThatTheDestinationAskedFor(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		stuck, _, err := w.control.RetryAll(t.Context())
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Zero(t, stuck)
		require.Len(t, w.order(), 1)
		s, err := w.control.Status(t.Context())
		require.NoError(t, err)
		require.Equal(t, []any{1, "slow down"}, []any{s.Limited, s.LastFailure.Reason})
		require.InDelta(t, 50, s.NextAttempt.Sub(w.began).Seconds(), 10)
		noError(t, stop)
	})
}

func TestAMistakenRetryOfAllCostsOneAttemptAndARightOneEndsEveryWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order, cfg.Emitter.Retry.TTL = spec.OrderNone, spec.Duration(time.Hour)
		cfg.Emitter.Retry.Backoff.Min, cfg.Emitter.Retry.Backoff.Max = spec.Duration(10*time.Minute), spec.Duration(10*time.Minute)
		for range 5 {
			w.add(1)
		}
		w.control, w.deliver = NewControl(), result(transient())
		stop := w.start(cfg)
		retry := func() {
			time.Sleep(time.Second)
			_, _, err := w.control.RetryAll(t.Context())
			require.NoError(t, err)
			time.Sleep(time.Second)
		}
		retry()
		require.Len(t, w.order(), 6)
		w.respondWith(result(Result{OK: true}))
		w.add(1)
		time.Sleep(time.Second)
		require.Len(t, w.order(), 7, "the success of a new event hurries nothing")
		retry()
		require.Len(t, w.order(), 12)
		noError(t, stop)
	})
}

// statusAt returns the status at the given time since the start.
func (w *harness) statusAt(since time.Duration) Status {
	time.Sleep(time.Until(w.began.Add(since)))
	synctest.Wait()
	s, err := w.control.Status(w.t.Context())
	require.NoError(w.t, err)
	return s
}

func TestTheStatusFollowsAnEventFromAnEarlierOwnerToItsDeliveryByTheClustersClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		w, cfg := newHarness(t), config()
		cfg.Now = func() time.Time { return time.Now().Add(time.Hour) }
		at, accepted := cfg.Now().Add, time.Unix(0, cfg.Now().UnixNano())
		w.control, w.deliver = NewControl(), result(transient())
		w.prior[1] = Prior{Attempts: 3, FirstFailed: at(-s), LastFailed: at(-s), Status: 500, Reason: "earlier"}
		stop := w.start(cfg)
		require.Zero(t, w.statusAt(0))
		w.set(func() {
			w.batches = []Batch{{First: 1, Last: 1, Deliveries: []Delivery{{Seq: 1, Accepted: accepted.UnixNano()}}}}
			w.notify()
		})
		failure := &delivery.Attempt{At: at(-s), Status: 500, Reason: "earlier"}
		require.Equal(t, Status{RunsFor: s, LastFailure: failure, NextAttempt: at(3 * s), Oldest: accepted, OldestSeq: 1, ReadTo: 1, OldestFailed: at(-s), Retrying: 1}, w.statusAt(s))
		failure = &delivery.Attempt{At: at(3 * s), Class: delivery.ClassTransient, Status: 503, Reason: "503"}
		require.Equal(t, Status{RunsFor: 4 * s, LastFailure: failure, FailingSince: at(3 * s), NextAttempt: at(11 * s), Oldest: accepted, OldestSeq: 1, ReadTo: 1, OldestFailed: at(-s), Retrying: 1}, w.statusAt(4*s))
		w.respondWith(acceptAfter(2 * s))
		require.Equal(t, Status{RunsFor: 12 * s, LastFailure: failure, FailingSince: at(3 * s), Oldest: accepted, OldestSeq: 1, ReadTo: 1, OldestFailed: at(-s), InFlight: 1}, w.statusAt(12*s))
		got := w.statusAt(14 * s)
		require.Equal(t, Status{RunsFor: 14 * s, LastFailure: failure, LastSuccess: at(13 * s), ReadTo: 1, ResponseTime: 2 * s, Latencies: Latencies{1, 13, got.Latencies.slowest, got.Latencies.within}}, got)
		noError(t, stop)
		_, err := w.control.Status(t.Context())
		require.ErrorIs(t, err, ErrStopping)
		_, _, err = w.control.RetryAll(t.Context())
		require.ErrorIs(t, err, ErrStopping)
	})
}

func TestARequestToARunThatHasNotStartedEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := NewControl().Status(ctx)
	require.ErrorIs(t, err, context.Canceled)
	require.Zero(t, NewControl().ThrottledFor(ctx, nil))
}

func TestTheStatusForetellsTheNextAttemptUnderARateAndInAnOutage(t *testing.T) {
	slow := limitedTo(t, "6/m")
	slow.Emitter.Retry.Backoff.Min = slow.Emitter.Retry.Backoff.Max
	for down, cfg := range map[bool]Config{false: slow, true: config()} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			for range 10 {
				w.add(1)
			}
			w.control, w.deliver = NewControl(), result(transient())
			defer noError(t, w.start(cfg))
			require.False(t, w.statusAt(downAfter-1).Down)
			got, sent := w.statusAt(downAfter), len(w.order())
			require.Equal(t, down, got.Down)
			w.statusAt(21 * time.Second)
			require.Equal(t, w.sendTimes()[sent], got.NextAttempt.Sub(w.began))
			sent = len(w.order())
			_, probe, err := w.control.RetryAll(t.Context())
			synctest.Wait()
			require.Equal(t, []any{nil, down, down}, []any{err, probe, len(w.order()) > sent}, "an operator can hurry a probe, but not the rate")
		})
	}
}

func TestTheStatusNamesWhatBlocksTheEmitterForAsLongAsItDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.control, w.deliver, w.write = NewControl(), rejectMarked("x"), func() error { return errRejected }
		w.add(1)
		defer noError(t, w.start(config()))
		require.Equal(t, "it cannot write dead letters: rejected", w.statusAt(time.Second).Blocked)
		w.set(func() { w.write = nil })
		require.Empty(t, w.statusAt(10*time.Second).Blocked)
	})
}

func TestARetryOfAllTriesEveryStuckBatchAndHurriesTheOthersOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Order, cfg.Emitter.Retry.Backoff.Min = spec.OrderKey, cfg.Emitter.Retry.Backoff.Max
		for _, key := range []uint64{1, 2, 3, 0} {
			w.add(1, key)
		}
		w.control, w.deliver = NewControl(), result(transient())
		defer noError(t, w.startTo(cfg, w.targetWithoutBreaker(cfg)))
		synctest.Wait()
		w.respondWith(func(ctx context.Context, b *Batch) Result {
			time.Sleep([]time.Duration{1: time.Second, 2: 5 * time.Second, 4: 0}[b.First])
			return Result{OK: b.First <= 2}
		})
		stuck, _, err := w.control.RetryAll(t.Context())
		require.Equal(t, []any{3, nil}, []any{stuck, err})
		w.statusAt(2 * time.Second)
		sent := len(w.order())
		require.GreaterOrEqual(t, sent, 8)
		w.statusAt(30 * time.Second)
		require.Len(t, w.order(), sent, "the second success hurries nothing")
	})
}

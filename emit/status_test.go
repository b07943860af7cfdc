package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
		w.answerWith(result(Result{OK: true}))
		w.add(1)
		time.Sleep(time.Second)
		require.Len(t, w.order(), 7, "the success of a new event hurries nothing")
		retry()
		require.Len(t, w.order(), 12)
		noError(t, stop)
	})
}

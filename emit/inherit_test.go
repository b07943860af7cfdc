package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestTheTTLBehindAnOpenBreakerContinuesAfterAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events = 200
		w, cfg := newHarness(t), config()
		cfg.Emitter.Retry.TTL = spec.Duration(30 * time.Minute)
		w.deliver = result(transient())

		// All but the last event have waited through 25 minutes of an outage.
		began := time.Now().Add(-25 * time.Minute)
		for i := range events {
			w.add(1)
			w.batches[i].Deliveries[0].Accepted = began.UnixNano()
		}
		w.batches[events-1].Deliveries[0].Accepted = time.Now().UnixNano()
		w.prior[1] = Prior{Attempts: 3, FirstFailed: began, LastFailed: time.Now(), Class: delivery.ClassTransient, Status: 503}

		stop := w.startTo(cfg, w.target(cfg))
		defer noError(t, stop)

		time.Sleep(4 * time.Minute)
		require.Zero(t, w.kind(events/2))
		time.Sleep(5 * time.Minute)
		require.Equal(t, delivery.Dead, w.kind(events/2))
		require.Zero(t, w.kind(events))
	})
}

func TestAnEarlyRetrySendsOnlyWhatMayBeRetriedFreely(t *testing.T) {
	for name, c := range map[string]struct {
		class       delivery.Class
		maxAttempts int
		response    Result
		attempts    int
	}{
		"the others follow a success": {delivery.ClassTransient, 0, Result{OK: true}, 3},
		"nothing follows a failure":   {delivery.ClassTransient, 0, Result{Class: delivery.ClassTransient}, 1},
		"attempts are limited":        {delivery.ClassTransient, 20, Result{OK: true}, 0},
		"the events were rejected":    {delivery.ClassPermanent, 0, Result{OK: true}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Order = spec.OrderKey
			cfg.OnKeyFailure = "park"
			cfg.Emitter.Retry.MaxAttempts = c.maxAttempts
			w.control = NewControl()
			w.deliver = result(c.response)
			for seq := uint64(1); seq <= 3; seq++ {
				w.add(1, seq)
				w.prior[seq] = Prior{Attempts: 6, FirstFailed: w.began, LastFailed: w.began, Class: c.class}
			}

			stop := w.start(cfg)
			for range 3 {
				time.Sleep(time.Second)
				require.NoError(t, w.control.RetryEarly(t.Context()))
			}
			noError(t, stop)
			require.Len(t, w.order(), c.attempts, name)
		})
	}
}

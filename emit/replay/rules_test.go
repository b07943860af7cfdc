package replay

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A failure in a job uses up one of its batch's retries only if the batch seems to be at fault, rather than an outage. The
// usual evidence is that the destination has accepted something else well after the batch's first failure.
func TestAFailureInAJobCountsOnlyWithEvidenceAgainstItsBatch(t *testing.T) {
	limited := emit.Result{Class: delivery.ClassRateLimited, Status: 429}
	asked := emit.Result{Class: delivery.ClassTransient, Status: 500, RetryAfter: time.Second}

	for name, c := range map[string]struct {
		res    emit.Result
		worked time.Duration // when the destination accepted another request, after the first failure
		now    time.Duration // when the batch fails again, after the first failure
		counts bool
	}{
		"a rate limit":            {res: limited, worked: lateResponses + 1, now: lateResponses + 1, counts: false},
		"poison":                  {res: emit.Result{Class: delivery.ClassPoison}, counts: true},
		"a late response":         {res: transientFailure(), worked: lateResponses, now: lateResponses, counts: false},
		"a later success":         {res: transientFailure(), worked: lateResponses + 1, now: lateResponses + 1, counts: true},
		"a 500 that asks to wait": {res: asked, now: errorWait, counts: false},
		"an outage within a ttl":  {res: transientFailure(), now: 2*outageWait - 1, counts: false},
		"an outage of a ttl":      {res: transientFailure(), now: 2 * outageWait, counts: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			cfg.Emitter.Retry.TTL = spec.Duration(2 * outageWait)
			b := retryBudget{Replay: newReplay(t.Context(), target.Job, cfg, emit.Deps{Target: w.target(cfg)}), firstFailed: w.began}

			time.Sleep(c.worked)
			reportResponse(b.deps.Target, emit.Result{OK: true})

			require.Equal(t, c.counts, b.countsFailure(c.res, w.began.Add(c.now)), name)
		})
	}
}

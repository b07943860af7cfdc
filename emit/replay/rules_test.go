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

func TestAFailedReplayCountsOnlyWithEvidenceAgainstItsBatch(t *testing.T) {
	limited, asked := emit.Result{Class: delivery.ClassRateLimited, Status: 429}, emit.Result{Class: delivery.ClassTransient, Status: 500, RetryAfter: time.Second}
	for name, c := range map[string]struct {
		kind   target.Kind
		res    emit.Result
		worked time.Duration // when the destination accepted another request, after the first failure
		now    time.Duration
		counts bool
	}{
		"by id":                   {target.Manual, limited, 0, 0, true},
		"poison":                  {target.Job, emit.Result{Class: delivery.ClassPoison}, 0, 0, true},
		"a rate limit":            {target.Scheduled, limited, 0, 0, false},
		"a recent success":        {target.Scheduled, transient(), 0, time.Minute - 1, true},
		"an old success":          {target.Scheduled, transient(), 0, time.Minute, false},
		"a late response":         {target.Job, transient(), lateResponses, lateResponses, false},
		"a later success":         {target.Job, transient(), lateResponses + 1, lateResponses + 1, true},
		"a 500 that asks to wait": {target.Job, asked, 0, errorWait, false},
		"an outage within a ttl":  {target.Job, transient(), 0, 2*outageWait - 1, false},
		"an outage of a ttl":      {target.Job, transient(), 0, 2 * outageWait, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Emitter.Retry.TTL = spec.Duration(2 * outageWait)
			b := retryBudget{Replay: newReplay(t.Context(), c.kind, cfg, emit.Deps{Target: w.target(cfg)}), firstFailed: w.began}
			b.scan = time.Minute
			time.Sleep(c.worked)
			tell(b.deps.Target, emit.Result{OK: true})
			require.Equal(t, c.counts, b.countsFailure(c.res, w.began.Add(c.now)), name)
		})
	}
}

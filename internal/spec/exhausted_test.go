package spec

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
)

func TestAParkedBatchIsExhaustedAtTheFirstOfItsLimits(t *testing.T) {
	const (
		minute = Duration(time.Minute)
		year   = 365 * 24 * 60 * minute
	)
	both := Retry{TTL: 60 * minute, MaxAttempts: 3, Backoff: Backoff{Max: minute}}

	for name, c := range map[string]struct {
		retry      Retry
		maxRetries int
		attempts   uint32
		failingFor Duration
		cause      delivery.Cause
		want       bool
	}{
		"just below both":            {retry: both, maxRetries: 5, attempts: 7, failingFor: 65*minute - 1},
		"attempts":                   {retry: both, maxRetries: 5, attempts: 8, want: true},
		"time":                       {retry: both, maxRetries: 5, attempts: 2, failingFor: 65 * minute, want: true},
		"no retries, within the ttl": {retry: both, attempts: 2, failingFor: 60*minute - 1},
		"no retries, at the ttl":     {retry: both, attempts: 2, failingFor: 60 * minute, want: true},
		"no ttl":                     {retry: Retry{MaxAttempts: 3}, attempts: 2, failingFor: year},
		"no max_attempts":            {retry: Retry{TTL: minute}, attempts: 1000},
		"the largest settings":       {retry: Retry{TTL: year, Backoff: Backoff{Max: year}}, maxRetries: 1000, failingFor: 2 * year},
		"a failed transform":         {retry: both, attempts: 1000, failingFor: year, cause: delivery.CauseTransform},
		"a failed classify":          {retry: both, attempts: 3, cause: delivery.CauseUnclassified, want: true},
	} {
		e := Emitter{Retry: c.retry, DeadLetter: DeadLetter{MaxRetries: c.maxRetries}}
		require.Equal(t, c.want, e.ParkedExhausted(c.attempts, c.failingFor, c.cause), name)
	}
}

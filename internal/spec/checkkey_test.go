package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func requireRangeEndsAt[S any, T int | Duration](t *testing.T, section *S, field *T, limit T) {
	t.Helper()
	p := new(problems)

	*field = limit
	checkKey(p, "key", section, field)
	require.Empty(t, p.list)

	*field++
	checkKey(p, "key", section, field)
	require.Len(t, p.list, 1)
}

func TestDeclaredRangesEndAtTheLimitsThatOtherCodeReliesOn(t *testing.T) {
	var e Emitter
	requireRangeEndsAt(t, &e, &e.Concurrency, MaxConcurrency)
	requireRangeEndsAt(t, &e.Retry, &e.Retry.MaxAttempts, maxAttempts)
	requireRangeEndsAt(t, &e.Retry, &e.Retry.TTL, maxRetryTime)
	requireRangeEndsAt(t, &e, &e.Delay, Duration(MaxDelay))
	requireRangeEndsAt(t, &e.Batch, &e.Batch.Events, MaxBatchEvents)

	var q Queue
	requireRangeEndsAt(t, &q, &q.Lease, Duration(MaxLease))
	requireRangeEndsAt(t, &q, &q.Wait, Duration(MaxWait))
	requireRangeEndsAt(t, &q, &q.PerKey, MaxReceive)
}

// Without the panic, a free-form string would be checked against no values, and every value would be rejected.
func TestCheckingAKeyWithoutValuesOrARangePanics(t *testing.T) {
	var section struct {
		Text  string
		List  []string
		Count int
	}

	require.Panics(t, func() { checkKey(new(problems), "text", &section, &section.Text) })
	require.Panics(t, func() { checkKey(new(problems), "list", &section, &section.List) })
	require.Panics(t, func() { checkKey(new(problems), "count", &section, &section.Count) })
}

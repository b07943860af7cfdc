package emit

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestTheNextAttemptIsAPureFunctionOfWhatIsKnown(t *testing.T) {
	retry := spec.Retry{TTL: spec.Duration(10 * time.Minute), MaxAttempts: 8, Backoff: spec.Backoff{
		Min: spec.Duration(time.Second), Max: spec.Duration(4 * time.Minute),
	}}
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	tried := func(n uint32, age time.Duration, class delivery.Class) Tried {
		return Tried{Attempts: n, FirstFailed: at.Add(-age), LastFailed: at, Class: class}
	}
	for name, c := range map[string]struct {
		tried Tried
		parks bool
		asked time.Duration
		want  NextAttempt
	}{
		"nothing tried":               {want: NextAttempt{}},
		"the first backoff":           {tried: tried(1, 0, delivery.ClassTransient), want: NextAttempt{At: at.Add(time.Second)}},
		"the third":                   {tried: tried(3, time.Minute, delivery.ClassTransient), want: NextAttempt{At: at.Add(4 * time.Second)}},
		"auth waits as transient":     {tried: tried(3, time.Minute, delivery.ClassAuth), want: NextAttempt{At: at.Add(4 * time.Second)}},
		"clamped to the ttl":          {tried: tried(7, 9*time.Minute+30*time.Second, delivery.ClassTransient), want: NextAttempt{At: at.Add(30 * time.Second), Last: true}},
		"Retry-After goes before ttl": {tried: tried(2, 9*time.Minute+30*time.Second, delivery.ClassTransient), asked: 2 * time.Minute, want: NextAttempt{At: at.Add(2 * time.Minute)}},
		"Retry-After is bounded":      {tried: tried(1, 0, delivery.ClassTransient), asked: 7 * 24 * time.Hour, want: NextAttempt{At: at.Add(4 * time.Minute)}},
		"attempts are used up":        {tried: tried(8, time.Minute, delivery.ClassTransient), want: NextAttempt{At: at.Add(2*time.Minute + 8*time.Second), Spent: "retry.max_attempts 8 used up"}},
		"it parks":                    {tried: tried(8, time.Minute, delivery.ClassTransient), parks: true, want: NextAttempt{At: at.Add(4 * time.Minute), Spent: "retry.max_attempts 8 used up", Parked: true}},
		"refused for good":            {tried: tried(1, 0, delivery.ClassPermanent), want: NextAttempt{At: at.Add(time.Second), Spent: "the destination refused it permanently"}},
		"the ttl is used up":          {tried: tried(5, 10*time.Minute, delivery.ClassTransient), want: NextAttempt{At: at.Add(time.Second), Last: true, Spent: "retry.ttl 10m0s used up after 5 attempts"}},
	} {
		require.Equal(t, c.want, Next(retry, 1, c.tried, c.parks, c.asked), name)
	}
}

func TestBackoffStaysWithinItsBoundsWhateverTheNumbers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lo := rapid.Int64Range(1, math.MaxInt64).Draw(t, "min")
		hi := rapid.Int64Range(1, math.MaxInt64).Draw(t, "max")
		retry := spec.Retry{Backoff: spec.Backoff{
			Min: spec.Duration(lo), Max: spec.Duration(hi), Jitter: rapid.Float64().Draw(t, "jitter"),
		}}
		seed, attempt := rapid.Uint64().Draw(t, "seed"), rapid.IntRange(-5, math.MaxInt).Draw(t, "attempt")
		from, to := backoffBounds(retry)
		d := Backoff(retry, seed, attempt)
		require.GreaterOrEqual(t, d, from)
		require.LessOrEqual(t, d, to)
		require.Equal(t, d, Backoff(retry, seed, attempt), "deterministic")
		asked := time.Duration(rapid.Int64().Draw(t, "asked"))
		r := retryDelay(retry, seed, attempt, asked)
		require.GreaterOrEqual(t, r, d)
		require.LessOrEqual(t, r, to)
		if asked > 0 {
			require.GreaterOrEqual(t, r, min(asked, to))
		}
	})
}

func TestJitterSpreadsAtEveryStep(t *testing.T) {
	retry := spec.Retry{Backoff: spec.Backoff{Min: spec.Duration(time.Second), Max: spec.Duration(5 * time.Minute), Jitter: 0.2}}
	for _, attempt := range []int{1, 4, 1000} {
		lowest, highest := time.Duration(math.MaxInt64), time.Duration(0)
		for seed := range uint64(1000) {
			d := Backoff(retry, seed, attempt)
			lowest, highest = min(lowest, d), max(highest, d)
		}
		require.Greater(t, float64(highest-lowest), 0.15*float64(highest), "attempt %d", attempt)
	}
	require.GreaterOrEqual(t, Backoff(retry, 1, 1), time.Second)
	require.LessOrEqual(t, Backoff(retry, 1, 1), 1200*time.Millisecond)
}

func TestB14RetryAfterIsHonouredAndBounded(t *testing.T) {
	retry := spec.Retry{Backoff: spec.Backoff{Min: spec.Duration(time.Second), Max: spec.Duration(5 * time.Minute), Jitter: 0.2}}
	for seed := range uint64(200) {
		d := retryDelay(retry, seed, 1, 7*time.Second)
		require.GreaterOrEqual(t, d, 7*time.Second)
		require.LessOrEqual(t, d, 10*time.Second)
		require.Equal(t, 5*time.Minute, retryDelay(retry, seed, 1, 7*24*time.Hour))
		require.Equal(t, Backoff(retry, seed, 1), retryDelay(retry, seed, 1, 0))
		require.Equal(t, Backoff(retry, seed, 1), retryDelay(retry, seed, 1, -time.Second))
	}
}

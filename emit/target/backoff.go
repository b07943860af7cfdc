package target

import (
	"math"
	"time"

	"penstock/internal/spec"
)

// Backoff returns the wait after the given failed attempt, counted from 1. The base is retry.backoff.min
// doubled attempt-1 times, up to max. Jitter j spreads it over [base(1-j), base(1+j)], clamped to [min, max].
// Backoff is pure, so every node and explain compute the same schedule. It never overflows.
func Backoff(retry spec.Retry, deliverySeed uint64, attempt int) time.Duration {
	lo, hi := BackoffBounds(retry)
	base := lo
	for i := 1; i < attempt && base < hi; i++ {
		if base > hi/2 {
			base = hi
			break
		}
		base *= 2
	}

	j := clampFraction(retry.Backoff.Jitter)
	from := min(base, max(lo, float64ToDuration(float64(base)*(1-j))))
	to := min(hi, float64ToDuration(float64(base)*(1+j)))
	if to <= from {
		return from
	}
	return min(to, from+Spread(to-from, deliverySeed, attempt))
}

// RetryDelay returns Backoff or the destination's Retry-After, whichever is longer, up to backoff.max. It
// adds jitter to Retry-After, so that requests rejected together do not return together.
func RetryDelay(retry spec.Retry, seed uint64, attempt int, asked time.Duration) time.Duration {
	wait := Backoff(retry, seed, attempt)
	if asked <= 0 {
		return wait
	}

	_, hi := BackoffBounds(retry)
	asked = min(asked, hi)
	spread := float64ToDuration(float64(asked) * clampFraction(retry.Backoff.Jitter) * fraction(seed, attempt))
	return max(wait, asked+min(hi-asked, spread))
}

// BackoffBounds returns retry.backoff.min and max, with 1 ms <= lo <= hi.
func BackoffBounds(retry spec.Retry) (lo, hi time.Duration) {
	lo = max(time.Duration(retry.Backoff.Min), time.Millisecond)
	hi = max(time.Duration(retry.Backoff.Max), lo)
	return lo, hi
}

// Spread returns a part of d that is fixed for each seed and attempt, and evenly distributed over the seeds.
func Spread(d time.Duration, seed uint64, attempt int) time.Duration {
	return float64ToDuration(float64(d) * fraction(seed, attempt))
}

func clampFraction(j float64) float64 {
	if math.IsNaN(j) || j < 0 {
		return 0
	}
	return min(j, 1)
}

// float64ToDuration saturates: a float64 of a large Duration may round up past the largest one.
func float64ToDuration(f float64) time.Duration {
	if f >= math.MaxInt64 {
		return math.MaxInt64
	}
	return time.Duration(f)
}

// fraction returns a fixed point in [0, 1) for each seed and attempt (splitmix64).
func fraction(seed uint64, attempt int) float64 {
	z := seed + uint64(attempt)*0x9e3779b97f4a7c15
	z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9
	z = (z ^ (z >> 27)) * 0x94d049bb133111eb
	z ^= z >> 31
	return float64(z>>11) / (1 << 53)
}

package emit

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/cespare/xxhash/v2"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Tried summarises the attempts at a batch, by all its owners.
type Tried struct {
	Attempts                uint32
	FirstFailed, LastFailed time.Time
	Class                   delivery.Class // of the last attempt
	Paused                  time.Duration  // of the emitter, since FirstFailed
}

// used returns the part of the TTL that was used up at the last attempt.
func (t Tried) used() time.Duration { return t.LastFailed.Sub(t.FirstFailed) - t.Paused }

// NextAttempt describes when a delivery is tried next, and why.
type NextAttempt struct {
	// At is the earliest time of the attempt; zero means immediately. The throttle, a held key, busy
	// slots or an earlier event in the lane can delay it.
	At time.Time
	// Spent names the exhausted retry limit, if any. The delivery is then given up or parked once another
	// attempt fails in the current epoch.
	Spent string
	// Parked means that the delivery blocks its lane and is retried indefinitely at the longest backoff.
	Parked bool
	// Last means that the TTL expires with this attempt.
	Last bool
}

// Next computes the next attempt at a batch. It is pure, so the emitter and explain agree. Set parks if
// the batch would be parked instead of given up. asked is the Retry-After delay, or 0.
func Next(retry spec.Retry, seed uint64, t Tried, parks bool, asked time.Duration) NextAttempt {
	if t.Attempts == 0 {
		return NextAttempt{}
	}
	n := NextAttempt{Spent: Spent(retry, t)}
	n.Parked = n.Spent != "" && parks
	wait := retryDelay(retry, seed, int(min(t.Attempts, 1<<30)), asked)
	if n.Parked {
		wait = max(wait, Backoff(retry, seed, 1<<30))
	} else if ttl := time.Duration(retry.TTL); ttl > 0 && asked <= 0 {
		// The last attempt is made when the ttl ends rather than a whole backoff after it.
		left := ttl - t.used()
		lo, _ := backoffBounds(retry)
		if left = max(left, lo); left <= wait {
			wait, n.Last = left, true
		}
	}
	n.At = t.LastFailed.Add(wait)
	return n
}

// Spent returns the reason to give up on a delivery after a failed attempt, or "" to keep retrying.
func Spent(retry spec.Retry, t Tried) string {
	ttl := time.Duration(retry.TTL)
	switch {
	case t.Attempts == 0:
		return ""
	case t.Class == delivery.ClassPermanent:
		return "the destination refused it permanently"
	case retry.MaxAttempts > 0 && int64(t.Attempts) >= int64(retry.MaxAttempts):
		return fmt.Sprintf("retry.max_attempts %d used up", retry.MaxAttempts)
	case ttl > 0 && t.used() >= ttl:
		return fmt.Sprintf("retry.ttl %s used up after %d attempts", ttl, t.Attempts)
	}
	return ""
}

// Seed returns the jitter seed of the batch that starts at first. It is the same on every node.
func Seed(ref delivery.EmitterRef, first uint64) uint64 {
	var b [24]byte
	binary.LittleEndian.PutUint64(b[0:], ref.ChannelIndex)
	binary.LittleEndian.PutUint64(b[8:], ref.EmitterIndex)
	binary.LittleEndian.PutUint64(b[16:], first)
	return xxhash.Sum64(b[:])
}

// Backoff returns the wait after the given failed attempt, counted from 1. The base is retry.backoff.min
// doubled attempt-1 times, up to max. Jitter j spreads it over [base(1-j), base(1+j)], clamped to [min, max].
// Backoff is pure, so every node and explain compute the same schedule. It never overflows.
func Backoff(retry spec.Retry, deliverySeed uint64, attempt int) time.Duration {
	lo, hi := backoffBounds(retry)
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
	return min(to, from+float64ToDuration(float64(to-from)*fraction(deliverySeed, attempt)))
}

// retryDelay returns Backoff or the destination's Retry-After, whichever is longer, up to backoff.max. It
// adds jitter to Retry-After, so that requests rejected together do not return together.
func retryDelay(retry spec.Retry, seed uint64, attempt int, asked time.Duration) time.Duration {
	wait := Backoff(retry, seed, attempt)
	if asked <= 0 {
		return wait
	}
	_, hi := backoffBounds(retry)
	asked = min(asked, hi)
	spread := float64ToDuration(float64(asked) * clampFraction(retry.Backoff.Jitter) * fraction(seed, attempt))
	return max(wait, asked+min(hi-asked, spread))
}

func backoffBounds(retry spec.Retry) (lo, hi time.Duration) {
	lo = max(time.Duration(retry.Backoff.Min), time.Millisecond)
	hi = max(time.Duration(retry.Backoff.Max), lo)
	return lo, hi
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

package emit

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cespare/xxhash/v2"

	"penstock/emit/target"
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
	// At is the earliest time of the attempt; zero means immediately. The throttle, a throttled key, busy
	// slots or an earlier event in the lane can delay it.
	At time.Time
	// Spent names the retry limit that was reached, if any. The delivery is then given up or parked once another
	// attempt fails in the current epoch.
	Spent string
	// Parked means that the delivery blocks its lane and is retried at the longest backoff until it is exhausted.
	Parked bool
	// Last means that the TTL expires with this attempt.
	Last bool
}

// Next computes the next attempt at a batch. It is a pure function, and its jitter comes from seed, so the emitter, a later
// owner and explain all compute the same time from the committed failures.
//
// Set parks if the batch would be parked instead of given up. asked is the Retry-After delay, or 0. The time means nothing
// for a batch that is rejected or exhausted (held.go), because no attempt follows.
func Next(retry spec.Retry, seed uint64, t Tried, parks bool, asked time.Duration) NextAttempt {
	if t.Attempts == 0 {
		return NextAttempt{}
	}

	n := NextAttempt{Spent: Spent(retry, t)}
	n.Parked = n.Spent != "" && parks

	wait := target.RetryDelay(retry, seed, int(min(t.Attempts, 1<<30)), asked)
	if n.Parked {
		wait = max(wait, parkedWait(retry, seed, t))
	} else if ttl := time.Duration(retry.TTL); ttl > 0 && asked <= 0 {
		// The last attempt is made when the ttl ends rather than a whole backoff after it.
		left := ttl - t.used()
		lo, _ := target.BackoffBounds(retry)
		left = max(left, lo)
		if left <= wait {
			wait = left
			n.Last = true
		}
	}
	n.At = t.LastFailed.Add(wait)
	return n
}

// parkedWait returns the wait between the attempts at a parked batch, which is about backoff.max.
func parkedWait(retry spec.Retry, seed uint64, t Tried) time.Duration {
	if retry.TTL == 0 || t.used() < retry.TTL.Duration() {
		return target.Backoff(retry, seed, 1<<30)
	}

	// Past the TTL, the time stands in for the number of attempts (spec.Emitter.ParkedExhausted), so a shorter wait would
	// allow one too many. That rules out jitter, and the extra 1% covers a cluster clock that runs slow to correct itself.
	_, longest := target.BackoffBounds(retry)
	return longest + longest/100
}

// Spent returns the reason to give up on a delivery after a failed attempt, or "" to keep retrying. The TTL counts from the
// first failure and leaves out pauses, so neither waiting in a backlog for the first attempt nor a pause uses it up.
func Spent(retry spec.Retry, t Tried) string {
	ttl := time.Duration(retry.TTL)
	switch {
	case t.Attempts == 0:
		return ""
	case t.Class.BlamesEvents():
		return causeRejected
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

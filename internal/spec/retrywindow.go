package spec

import (
	"math"
	"time"
)

// RetryWindow returns how long the emitter's destination must remember an id to recognise its retries and its
// scheduled replays. scan is the owner's dead_letter.scan. The result is in whole seconds, at most about ten years.
//
// The window does not include a pause, the time for which an event is parked, or a dead letter's wait for its turn.
func (e *Emitter) RetryWindow(scan time.Duration) Duration {
	// A round is the longest backoff plus one attempt.
	round := e.Retry.Backoff.Max.Duration().Seconds() + e.AttemptTimeout().Duration().Seconds()
	if e.Queue != nil {
		round = e.Queue.Lease.Duration().Seconds()
	}

	retries := maxKeep.Duration().Seconds()
	if e.Retry.TTL > 0 {
		retries = e.Retry.TTL.Duration().Seconds() + round // Retry-After can delay the last attempt
	}
	if e.Retry.MaxAttempts > 0 {
		retries = min(retries, float64(e.Retry.MaxAttempts)*round)
	}

	seconds := min(retries+float64(e.DeadLetter.MaxRetries)*scan.Seconds(), maxKeep.Duration().Seconds())
	return Duration(math.Ceil(seconds)) * Duration(time.Second)
}

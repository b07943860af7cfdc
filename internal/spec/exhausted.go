package spec

import (
	"time"

	"penstock/internal/delivery"
)

// An event gets its retry budget, and then at most dead_letter.max_retries further automatic attempts. After that it is
// exhausted, and waits for an operator. This file has the rule for both places where such an event can wait.

// Exhausted reports whether a dead letter with this many failed replays gets no more scheduled ones.
func (d DeadLetter) Exhausted(replays uint32) bool { return int64(replays) >= int64(d.MaxRetries) }

// ParkedExhausted reports whether a parked batch gets no more automatic attempts. failingFor is the time from its first
// failure to its last, without pauses of the emitter, and cause is that of the last one.
//
// The log doesn't record how many attempts a batch had when its TTL ended. But parked batches are retried every
// backoff.max, so the time since then stands in for the number of further attempts.
func (e *Emitter) ParkedExhausted(attempts uint32, failingFor Duration, cause delivery.Cause) bool {
	// Such attempts do no harm, and they let a fixed spec take effect without an operator.
	if cause.BeforeSending() {
		return false
	}

	further := int64(e.DeadLetter.MaxRetries)
	if e.Retry.MaxAttempts > 0 && int64(attempts) >= int64(e.Retry.MaxAttempts)+further {
		return true
	}

	pastTTL := failingFor - e.Retry.TTL
	if e.Retry.TTL == 0 || pastTTL < 0 {
		return false
	}

	// Divide, because max_retries times backoff.max can overflow.
	interval := max(e.Retry.Backoff.Max, Duration(time.Millisecond))
	return int64(pastTTL/interval) >= further
}

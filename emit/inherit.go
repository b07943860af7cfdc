package emit

import (
	"context"
	"time"

	"penstock/emit/target"
)

// pastFailures summarizes the committed failures of the batches that earlier Runs have left to this one, so that a move
// doesn't make an outage look new. They are kept by HTTP status, because an event that has long been failing in another way
// says nothing about the present outage.
type pastFailures map[int]pastFailure

type pastFailure struct {
	since    time.Time // in the cluster's time, and later by as long as the emitter was paused
	attempts int
}

func (f pastFailures) add(prior Prior) {
	if prior.Class.BlamesEvents() || prior.Cause.InSpec() {
		return
	}

	past := f[prior.Status]
	past.since = earliest(past.since, prior.FirstFailed.Add(prior.Paused))
	past.attempts += int(prior.Attempts)
	f[prior.Status] = past
}

// inheritedOutage returns the failures of earlier Runs that this Run's failures continue. It reports false until an attempt
// has failed here, and once the destination has been up.
func (p *push) inheritedOutage(t *target.Status) (pastFailure, bool) {
	past, ok := p.past[t.LastFailure.Status]
	return past, ok && !t.WasUp && !t.FailingSince.IsZero()
}

// confirmOutage is how long a Run's own breaker must be open before an inherited outage counts against the TTL.
const confirmOutage = time.Minute

// inheritedOutageExceeds reports whether an outage that began before this Run has lasted for the TTL. The breaker must be open.
func (p *push) inheritedOutageExceeds(ttl time.Duration, t *target.Status, now time.Time) bool {
	past, ok := p.inheritedOutage(t)
	return ok && now.Sub(t.OpenSince) >= confirmOutage && p.cfg.Now().Sub(past.since) >= ttl
}

// earlyRetry is the one retry that a Run makes ahead of its time, to find out whether its node reaches the destination.
type earlyRetry struct {
	made  bool
	batch *trackedBatch // nil once the attempt has ended
	due   time.Time     // the batch's regular time
}

// RetryEarly makes one retry due now, because the emitter has moved here after failing from another node. If that retry
// succeeds, the others follow. A Run makes at most one early retry, and none if retry.max_attempts limits its attempts.
// It is safe for concurrent use, and returns an error if the Run or ctx has ended.
func (c *Control) RetryEarly(ctx context.Context) error {
	return c.call(ctx, func(r *runner) {
		if p, ok := r.mode.(*push); ok {
			p.retryEarly(time.Now())
		}
	})
}

// retryEarly implements [Control.RetryEarly].
func (p *push) retryEarly(now time.Time) {
	attemptsAreLimited := p.cfg.Emitter.Retry.MaxAttempts > 0
	if p.early.made || attemptsAreLimited {
		return
	}

	// Choose the first retry that isn't due yet and isn't parked. Remember its regular time, so that endEarlyRetry can restore it.
	chooseFirst := func(batch *trackedBatch) bool {
		qualifies := batch.due.After(now) && p.hasRetriesLeft(batch)
		if p.early.made || !qualifies {
			return false
		}

		p.early = earlyRetry{made: true, batch: batch, due: batch.due}
		return true
	}
	p.hurry(now, chooseFirst)
}

func (p *push) hasRetriesLeft(batch *trackedBatch) bool { return p.run.stuck[batch] != stuckParked }

// endEarlyRetry reports whether the attempt was an early retry that didn't get through, and has been put back. Such an
// attempt doesn't count, because each move would otherwise double the batch's backoff.
func (p *push) endEarlyRetry(d *attemptDone, now time.Time) bool {
	if d.batch != p.early.batch {
		return false
	}
	p.early.batch = nil

	if d.sent.OK {
		p.hurry(now, p.hasRetriesLeft)
	}

	failedAsAWhole := d.join == nil && d.sent.Failures == nil
	if !failedAsAWhole || !target.MayDependOnNode(&d.sent.Result) {
		return false
	}

	d.batch.due = p.early.due
	p.putBack(d.batch, now)
	return true
}

package replay

import (
	"net/http"
	"time"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/spec"
)

// kindRule holds the differences between the three kinds of replay. docs/reference/replay.md has the same table for
// users.
type kindRule struct {
	// parallel is the number of attempts at a time. 0 means half of the emitter's concurrency.
	parallel int

	// rate is the maximum number of batches per second, or 0 for no limit.
	rate float64

	// attempts is the number of counted failures after which the replay gives up on a batch. It applies only if waits is
	// set, because the other kinds make a single attempt.
	attempts uint32
	// ignoresThrottledKeys means that the replay ignores a rate-limited key.
	ignoresThrottledKeys bool

	// waits means that the replay waits until an attempt is possible, instead of returning an error to its supplier. It
	// also waits for an outage to end (see countsFailure).
	waits bool
}

// rules holds the rule for each kind of replay.
var rules = map[target.Kind]kindRule{
	// A manual replay sends dead letters by id. A parked event is still pending, so Control.Retry sends it instead.
	target.Manual: {parallel: 4, ignoresThrottledKeys: true},

	// A scheduled replay sends dead letters below max_retries, except poison and rejected ones, to their own emitter.
	// Every failure counts, even in an outage, because max_retries would otherwise be no limit on a quiet emitter.
	target.Scheduled: {parallel: 1, rate: 20},

	// A job sends a range of dead letters, possibly to another emitter, or a range of delivered events. It sets its own
	// rate. It makes far fewer attempts than an emitter, because an operator is waiting for its end.
	target.Job: {attempts: 5, waits: true},
}

const (
	// outageWait is how long a batch may fail without evidence before its failures start to count, unless retry.ttl is
	// longer.
	outageWait = time.Hour
	// errorWait replaces outageWait after a 500, because the event itself often causes that response.
	errorWait = 5 * time.Minute
	// lateResponses is the time after which a success is unlikely to belong to a request from before an outage.
	lateResponses = time.Minute
)

// AttemptResult is the response to an attempt of a Replay, and its consequence.
type AttemptResult struct {
	emit.Result
	// Last means that the batch gets no further attempt.
	Last bool
}

// retryBudget tracks the retry budget of one batch. Failures that do not count against it have a separate backoff.
type retryBudget struct {
	*Replay
	seed          uint64
	free, counted emit.Tried
	firstFailed   time.Time
}

// charge records a response, and returns the time of the next attempt.
func (b *retryBudget) charge(res emit.Result) (charged AttemptResult, next time.Time) {
	if res.OK || !b.rule.waits {
		return AttemptResult{Result: res, Last: true}, time.Time{}
	}

	now := time.Now()
	if b.firstFailed.IsZero() {
		b.firstFailed = now
	}

	retry := b.cfg.Emitter.Retry
	tried := &b.counted
	if !b.countsFailure(res, now) {
		retry = spec.Retry{Backoff: retry.Backoff}
		tried = &b.free
	}

	tried.Attempts++
	tried.Class = res.Class
	tried.LastFailed = now
	if tried.Attempts == 1 {
		tried.FirstFailed = now
	}

	plan := emit.Next(retry, b.seed, *tried, false, res.RetryAfter)
	last := plan.Spent != "" || b.counted.Attempts >= b.rule.attempts
	return AttemptResult{Result: res, Last: last}, plan.At
}

// countsFailure reports whether a failure counts against the attempts of a job's batch. Manual and scheduled replays never
// get here, because they make one attempt and every failure of theirs counts.
//
// If a job counted failures during an outage, it would give up on one batch after another. So a failure counts only if it
// blames the events, or if another request has succeeded since the batch first failed, which suggests that the destination
// is up. A rate limit does not count even then. These exemptions end after gracePeriod, so that a batch cannot hold up the
// job forever. That time is kept in memory, and starts again when the job restarts or moves.
func (b *retryBudget) countsFailure(res emit.Result, now time.Time) bool {
	gracePeriod := max(outageWait, time.Duration(b.cfg.Emitter.Retry.TTL))
	if res.Status == http.StatusInternalServerError && !target.RateLimited(res.Class, res.RetryAfter) {
		gracePeriod = errorWait
	}

	status := b.deps.Target.Status()
	switch {
	case res.Class.BlamesEvents(), now.Sub(b.firstFailed) >= gracePeriod:
		return true
	case target.RateLimited(res.Class, res.RetryAfter):
		return false
	default:
		return status.WorkedSince(b.firstFailed.Add(lateResponses)) || b.succeededSince(b.firstFailed)
	}
}

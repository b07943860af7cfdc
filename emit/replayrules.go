package emit

import (
	"net/http"
	"time"

	"penstock/emit/target"
	"penstock/internal/spec"
)

// replayRule has the differences between the three kinds of replay. docs/reference/replay.md has the same table for users.
type replayRule struct {
	// parallel is the number of attempts at a time. 0 means half of the emitter's concurrency.
	parallel int
	// rate is the most batches per second, or 0.
	rate float64
	// attempts is the number of counted failures after which a replay that waits gives up. The others make one attempt.
	attempts uint32
	// ignoresThrottledKeys means that the replay ignores a rate-limited key.
	ignoresThrottledKeys bool
	// waits means that the replay waits out each obstacle. The others report it to their supplier.
	waits bool
	// counts is the evidence that a failure needs to count against the batch.
	counts evidence
}

// replayRules is the table. The comments name the batches that each supplier offers.
var replayRules = map[target.Kind]replayRule{
	// Dead letters by id, also for another emitter. A parked event is still pending, so Control.Retry sends it.
	target.Manual: {parallel: 4, ignoresThrottledKeys: true, counts: always},
	// Dead letters below max_retries, but no poison, and only for their own emitter. Each scan has a new budget.
	target.Scheduled: {parallel: 1, rate: 20, counts: ifOthersJustArrived},
	// A range of dead letters, also for another emitter, or of delivered events. The job sets its own rate. It has far
	// fewer attempts than an emitter, because the cursor cannot pass a batch that is retried.
	target.Job: {attempts: 5, waits: true, counts: ifOthersArriveLater},
}

// evidence is what shows that a batch is the cause of its failure, and not an outage. A rejection always
// shows it.
type evidence uint8

const (
	always              evidence = iota
	ifOthersJustArrived          // within the last scan interval
	ifOthersArriveLater          // after the batch's first failure
)

const (
	// outageWait is how long the failures of a batch are free without evidence, unless retry.ttl is longer.
	outageWait = time.Hour
	// errorWait replaces outageWait after a 500, because the event itself often causes that response.
	errorWait = 5 * time.Minute
	// lateResponses is the time after which a success is unlikely to belong to a request from before an outage.
	lateResponses = time.Minute
)

// Verdict is the response to an attempt of a Replay, and its consequence.
type Verdict struct {
	Result
	// Counts means that a failure counts against the batch. Last means that the batch gets no further attempt.
	Counts, Last bool
}

// replayBudget judges the attempts at one batch.
type replayBudget struct {
	*Replay
	seed          uint64
	free, counted Tried
	firstFailed   time.Time
}

// charge records a response, and returns the time of the next attempt.
func (b *replayBudget) charge(res Result) (v Verdict, next time.Time) {
	if res.OK {
		return Verdict{Result: res, Last: true}, next
	}
	now := time.Now()
	if b.firstFailed.IsZero() {
		b.firstFailed = now
	}
	v = Verdict{Result: res, Counts: b.countsFailure(res, now)}
	retry := b.cfg.Emitter.Retry
	tried := &b.counted
	if !v.Counts {
		retry = spec.Retry{Backoff: retry.Backoff}
		tried = &b.free
	}
	tried.Attempts++
	tried.Class = res.Class
	tried.LastFailed = now
	if tried.Attempts == 1 {
		tried.FirstFailed = now
	}
	plan := Next(retry, b.seed, *tried, false, res.RetryAfter)
	v.Last = !b.rule.waits || plan.Spent != "" || b.counted.Attempts >= b.rule.attempts
	return v, plan.At
}

// countsFailure reports whether a failure counts. One during an outage or a rate limit is free for a limited time.
func (b *replayBudget) countsFailure(res Result, now time.Time) bool {
	patience := max(outageWait, time.Duration(b.cfg.Emitter.Retry.TTL))
	if res.Status == http.StatusInternalServerError && !target.RateLimited(res.Class, res.RetryAfter) {
		patience = errorWait
	}
	switch status := b.deps.Target.Status(); {
	case b.rule.counts == always, target.Rejected(res.Class), now.Sub(b.firstFailed) >= patience:
		return true
	case target.RateLimited(res.Class, res.RetryAfter):
		return false
	case b.rule.counts == ifOthersJustArrived:
		return status.WorkedSince(now.Add(-b.scan))
	default:
		return status.WorkedSince(b.firstFailed.Add(lateResponses)) || b.succeededSince(b.firstFailed)
	}
}

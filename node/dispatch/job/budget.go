package job

import (
	"net/http"
	"time"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/spec"
)

const (
	// maxAttempts is far below an emitter's usual budget, because the cursor cannot pass a batch that is retried.
	maxAttempts = 5
	// outageWait is how long a batch waits for its destination, unless retry.ttl is longer.
	outageWait = time.Hour
	// errorWait replaces outageWait after a 500, because the event itself often causes that answer.
	errorWait = 5 * time.Minute
)

// budget plans the retries of one batch. Failures during an outage or a rate limit are free for a limited time.
type budget struct {
	retry         spec.Retry
	seed          uint64
	free, counted emit.Tried
	firstFailed   time.Time
}

// charge records a failure, and returns the time of the next attempt. works reports whether the destination has
// accepted other events since a given time.
func (b *budget) charge(res emit.Result, works func(since time.Time) bool) (next time.Time, spent bool) {
	now := time.Now()
	if b.firstFailed.IsZero() {
		b.firstFailed = now
	}
	limited := target.RateLimited(res.Status, res.RetryAfter)
	retry, tried := b.retry, &b.counted
	if now.Sub(b.firstFailed) < b.patience(res) && (limited || !works(b.firstFailed)) {
		retry, tried = spec.Retry{Backoff: retry.Backoff}, &b.free
	}
	tried.Attempts, tried.Class, tried.LastFailed = tried.Attempts+1, res.Class, now
	if tried.Attempts == 1 {
		tried.FirstFailed = now
	}
	plan := emit.Next(retry, b.seed, *tried, false, res.RetryAfter)
	return plan.At, plan.Spent != "" || b.counted.Attempts >= maxAttempts
}

func (b *budget) patience(res emit.Result) time.Duration {
	if res.Status == http.StatusInternalServerError && res.RetryAfter == 0 {
		return errorWait
	}
	return max(outageWait, time.Duration(b.retry.TTL))
}

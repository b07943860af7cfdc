package emit

import (
	"context"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/untrusted"
)

// stuckState says how a failed batch blocks its lanes. It is independent of the batch's phase, so a batch remains stuck
// while it is being retried.
//
//	notStuck ── a failure ──> stuckRetrying ── its retries are used up ──> stuckParked
//
// A batch may skip stuckRetrying, and a later failure may show that it has retries left after all. It is no longer stuck
// once it leaves its lanes, or a queue offers it again.
type stuckState uint8

const (
	notStuck stuckState = iota // so runner.stuck has no entry
	stuckRetrying
	stuckParked
)

// Control lets operators look into a Run and retry a stuck batch: one that has failed and blocks a lane.
// It serves one Run, and is safe for concurrent use.
type Control struct {
	calls chan func(*runner)
	ended chan struct{}
	wake  chan struct{}
	idle  atomic.Pointer[idleState] // nil unless the Run is idle

	delayed atomic.Uint64 // the events in the Run's delays
}

// NewControl returns a Control for Deps.Control.
func NewControl() *Control {
	return &Control{calls: make(chan func(*runner)), ended: make(chan struct{}), wake: make(chan struct{}, 1)}
}

// RefreshGauges makes even an idle Run set its gauges again soon. It does not block.
func (c *Control) RefreshGauges() { loop.Poke(c.wake) }

// DelayedEvents returns how many pending events only wait for their time. It returns 0 without a Run.
func (c *Control) DelayedEvents() uint64 {
	if c == nil {
		return 0
	}
	return c.delayed.Load()
}

// call hands f to the loop goroutine. If it returns nil, the loop is running f.
func (c *Control) call(ctx context.Context, f func(*runner)) error {
	select {
	case c.calls <- f:
		return nil
	case <-c.ended:
		return ErrStopping
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Waiting is the owner's knowledge of why a delivery is still pending.
type Waiting struct {
	// Behind is the first sequence number of the batch that blocks its lane, or 0.
	Behind uint64 `json:"behind,omitempty"`
	// Response is the start of the last response to that batch, or else to its own. It may quote the event.
	Response untrusted.Text `json:"response,omitzero"`
	// Failures are the latest failed attempts at its own batch, oldest first.
	Failures []delivery.Attempt `json:"failures,omitempty"`
	// KeyThrottled is the remaining time for which the destination has rate-limited its key.
	KeyThrottled time.Duration `json:"key_throttled,omitempty"`
	// Pace is the number of requests per second to which 429 responses have slowed the emitter, or 0.
	Pace        float64 `json:"pace,omitempty"`
	BreakerOpen bool    `json:"breaker_open,omitempty"`
	// OutOfCapacity means that the emitter reads no further events, because too many failing or delayed ones wait.
	// FullOfDelayed means that it is mostly the delayed ones.
	OutOfCapacity bool `json:"out_of_capacity,omitempty"`
	FullOfDelayed bool `json:"full_of_delayed,omitempty"`
	// LastFailure is the reason of the emitter's latest failed attempt, with any event.
	LastFailure string `json:"last_failure,omitempty"`
	// NotMade is the reason why the emitter's latest attempt could not be made, such as a lack of space for a replay's copies.
	NotMade string `json:"not_made,omitempty"`
	// Blocked is the reason why the emitter cannot write dead letters, and so starts nothing.
	Blocked string `json:"blocked,omitempty"`
	// ReplaysThrottled is the remaining time for which a rate limit delays the emitter's replays.
	ReplaysThrottled time.Duration `json:"replays_throttled,omitempty"`
	// NextToRead is the first sequence number that the emitter hasn't read yet. It is 0 if the owner doesn't say.
	NextToRead uint64 `json:"next_to_read,omitempty"`
}

// Inspect describes the pending delivery seq. orderKey is its Delivery.OrderKey, because the Run may not have
// read it yet.
func (c *Control) Inspect(ctx context.Context, seq, orderKey uint64) (Waiting, error) {
	response := make(chan Waiting, 1)
	if err := c.call(ctx, func(r *runner) { response <- r.inspect(seq, orderKey) }); err != nil {
		return Waiting{}, err
	}
	return <-response, nil
}

// inspect reports what the event with the given sequence number is waiting for, even if it has not been read yet.
func (r *runner) inspect(seq, orderKey uint64) Waiting {
	own := r.find(seq)
	if own == nil {
		unread := []Delivery{{OrderKey: orderKey}}
		own = &trackedBatch{first: seq, key: commonKey(r.cfg.Order, unread), keys: LaneKeys(r.cfg.Order, unread)}
	}

	status := r.deps.Target.Status()
	throttledUntil, _ := r.mode.throttledUntil(own.key)
	w := Waiting{
		KeyThrottled:     max(0, time.Until(throttledUntil)),
		ReplaysThrottled: max(0, time.Until(status.ReplaysAt)),
		Pace:             status.Pace,
		BreakerOpen:      status.Open,
		OutOfCapacity:    r.reservation.denied,
		FullOfDelayed:    r.fullOfDelayed(),
		LastFailure:      r.mode.lastFailure(),
		NotMade:          status.NotMade,
		Blocked:          r.letters.cause,
		NextToRead:       r.reader.after + 1,
	}
	w.Failures = slices.Clone(own.history)

	head := own
	for before := r.lanes.before(head); before != nil; before = r.lanes.before(head) {
		head = before
		w.Behind = before.first
	}
	if n := len(head.history); n > 0 {
		w.Response = head.history[n-1].Body
	}
	return w
}

// ThrottledFor returns the remaining time for which the destination has rate-limited the common key of the deliveries. It
// returns 0 without a Run.
func (c *Control) ThrottledFor(ctx context.Context, deliveries []Delivery) time.Duration {
	until := make(chan time.Time, 1)
	ask := func(r *runner) {
		end, _ := r.mode.throttledUntil(commonKey(r.cfg.Order, deliveries))
		until <- end
	}
	if c == nil || c.call(ctx, ask) != nil {
		return 0
	}
	return max(0, time.Until(<-until))
}

// find returns the unfinished batch that contains seq, or nil.
func (r *runner) find(seq uint64) *trackedBatch {
	all := r.admitted.all()
	begun := sort.Search(len(all), func(i int) bool { return all[i].first > seq })

	// Search backwards, because a batch's poison part covers the same range and comes first.
	for _, batch := range slices.Backward(all[:begun]) {
		if batch.first <= seq && seq <= batch.last && batch.phase != phaseFinished {
			return batch
		}
	}
	return nil
}

// Retry makes the next attempt at the stuck batch that contains seq now, whatever the throttle says. It
// reports success only after the commit. The status has no ID.
func (c *Control) Retry(ctx context.Context, seq uint64) ReplayStatus {
	return c.awaitAttempt(ctx, func(r *runner, response chan<- ReplayStatus) { r.retryNow(seq, response) })
}

// awaitAttempt calls request in the loop, and waits for the one status that it or a batch sends.
func (c *Control) awaitAttempt(ctx context.Context, request func(*runner, chan<- ReplayStatus)) ReplayStatus {
	response := make(chan ReplayStatus, 1)
	if err := c.call(ctx, func(r *runner) { request(r, response) }); err != nil {
		return ReplayStatus{State: ReplayNotSent, Detail: err.Error()}
	}

	select {
	case status := <-response:
		return status
	case <-c.ended:
	case <-ctx.Done():
	}
	return ReplayStatus{State: ReplayUnknown, Detail: "no result in time; look up the event with penstock explain"}
}

// retryNow gives the stuck batch that contains seq its next attempt at once. response gets one status: the attempt's result,
// or the reason why there is no attempt.
func (r *runner) retryNow(seq uint64, response chan<- ReplayStatus) {
	// find returns nil for a batch that isn't tracked, which then doesn't count as stuck either.
	batch := r.find(seq)
	canRetry := r.stuck[batch] != notStuck && batch.blocked == 0
	if !canRetry || !r.mayStart() {
		response <- ReplayStatus{State: ReplayNotSent, Detail: "the emitter is not ready for it; try again"}
		return
	}

	// Take the batch out of the schedule, so that it isn't sent twice. If it isn't there, an attempt is already running or requested.
	if !r.mode.withdrawOne(batch) {
		response <- ReplayStatus{State: ReplayInProgress}
		return
	}

	batch.operator = response
	r.mode.retryNow(batch)
}

// respond gives the result to the waiting operator, if there is one.
func (batch *trackedBatch) respond(state ReplayState, detail string) {
	batch.respondWith(ReplayStatus{State: state, Detail: detail})
}

// respondQueued tells the operator that the event is ready for a worker of its queue.
func (batch *trackedBatch) respondQueued(detail string) {
	batch.respondWith(ReplayStatus{State: ReplayDelivered, Detail: detail, Deferred: &Deferral{}})
}

func (batch *trackedBatch) respondWith(status ReplayStatus) {
	if batch.operator != nil {
		batch.operator <- status
		batch.operator = nil
	}
}

// dropDiscarded frees the lanes of the stuck batches that an operator has discarded. One with a running
// attempt waits for a later call, so that its successor cannot overtake it.
func (r *runner) dropDiscarded() {
	if r.cfg.Resolved == nil || len(r.stuck) == 0 {
		return
	}

	discarded := func(batch *trackedBatch) bool {
		return r.hasFailed(batch) && batch.keys != nil && r.cfg.Resolved(batch.first, batch.last)
	}
	for _, batch := range r.mode.withdraw(discarded) {
		r.finish(batch)
	}
}

// hasFailed reports whether the batch has had an attempt, or was parked by a queue without one.
func (r *runner) hasFailed(batch *trackedBatch) bool {
	return batch.attempts > 0 || r.stuck[batch] != notStuck
}

// stuckTotals returns the number of parked batches, the number of batches behind stuck ones, and the longest time
// for which a lane has been stuck.
func (r *runner) stuckTotals() (parked, behind int, longest time.Duration) {
	now := r.cfg.Now()
	for batch, state := range r.stuck {
		if state == stuckParked {
			parked++
		}
		for _, key := range batch.keys {
			behind += len(r.lanes.byKey[key]) - 1
		}
		longest = max(longest, now.Sub(batch.firstFailed)-batch.paused)
	}
	return parked, behind, longest
}

// parks reports whether the batch blocks its lanes instead of becoming a dead letter.
func (r *runner) parks(batch *trackedBatch) bool {
	return batch.keys != nil && r.cfg.OnKeyFailure == "park"
}

package emit

import (
	"context"
	"errors"
	"slices"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// Control lets operators look into a Run and retry a stuck batch: one that has failed and blocks a lane.
// It serves one Run, and is safe for concurrent use.
type Control struct {
	calls chan func(*runner)
	ended chan struct{}
}

// NewControl returns a Control for Deps.Control.
func NewControl() *Control {
	return &Control{calls: make(chan func(*runner)), ended: make(chan struct{})}
}

// call hands f to the loop goroutine. If it returns nil, the loop is running f.
func (c *Control) call(ctx context.Context, f func(*runner)) error {
	select {
	case c.calls <- f:
		return nil
	case <-c.ended:
		return errors.New("the emitter is stopping on this node")
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Waiting is the owner's knowledge of why a delivery is still pending.
type Waiting struct {
	// Behind is the first sequence number of the batch that blocks its lane, or 0.
	Behind uint64 `json:"behind,omitempty"`
	// Response is the start of the last answer to that batch, or else to its own. It may quote the event.
	Response []byte `json:"response,omitempty"`
	// KeyHeld is the remaining time for which the destination has rate-limited its key.
	KeyHeld time.Duration `json:"key_held,omitempty"`
	// Pace is the number of requests per second to which refusals have slowed the emitter, or 0.
	Pace        float64 `json:"pace,omitempty"`
	BreakerOpen bool    `json:"breaker_open,omitempty"`
	// ReplaysHeld is the remaining time for which a rate limit delays the emitter's replays.
	ReplaysHeld time.Duration `json:"replays_held,omitempty"`
}

// Inspect describes the pending delivery seq. orderKey is its Delivery.OrderKey, because the Run may not have
// read it yet.
func (c *Control) Inspect(ctx context.Context, seq, orderKey uint64) (Waiting, error) {
	answer := make(chan Waiting, 1)
	if err := c.call(ctx, func(r *runner) { answer <- r.inspect(seq, orderKey) }); err != nil {
		return Waiting{}, err
	}
	return <-answer, nil
}

func (r *runner) inspect(seq, orderKey uint64) Waiting {
	own := r.find(seq)
	if own == nil {
		unread := []Delivery{{OrderKey: orderKey}}
		own = &batchState{first: seq, key: commonKey(r.cfg.Order, unread), keys: LaneKeys(r.cfg.Order, unread)}
	}
	status := r.deps.Target.Status()
	w := Waiting{
		KeyHeld: max(0, time.Until(r.holds[own.key])), ReplaysHeld: max(0, time.Until(status.ReplaysAt)),
		Pace: status.Pace, BreakerOpen: status.Open,
	}
	head := own
	for before := r.lanes.before(head); before != nil; before = r.lanes.before(head) {
		head, w.Behind = before, before.first
	}
	if n := len(head.history); n > 0 {
		w.Response = head.history[n-1].Body
	}
	return w
}

// Held returns the remaining time for which the destination has rate-limited the common key of the deliveries. It
// returns 0 without a Run.
func (c *Control) Held(ctx context.Context, deliveries []Delivery) time.Duration {
	until := make(chan time.Time, 1)
	if c == nil || c.call(ctx, func(r *runner) { until <- r.holds[commonKey(r.cfg.Order, deliveries)] }) != nil {
		return 0
	}
	return max(0, time.Until(<-until))
}

// find returns the unfinished batch that contains seq, or nil.
func (r *runner) find(seq uint64) *batchState {
	for _, cs := range slices.Backward(r.admitted.all()) { // its poison part comes first
		if cs.first <= seq && seq <= cs.last && !cs.done {
			return cs
		}
	}
	return nil
}

// Retry makes the next attempt at the stuck batch that contains seq now, whatever the throttle says. It
// reports success only after the commit. The status has no ID.
func (c *Control) Retry(ctx context.Context, seq uint64) ReplayStatus {
	answer := make(chan ReplayStatus, 1)
	if err := c.call(ctx, func(r *runner) { r.retryNow(seq, answer) }); err != nil {
		return ReplayStatus{State: ReplayNotDelivered, Detail: "not sent: " + err.Error()}
	}
	select {
	case status := <-answer:
		return status
	case <-c.ended:
	case <-ctx.Done():
	}
	return ReplayStatus{State: ReplayUnknown, Detail: "no result in time; look up the event with penstock explain"}
}

func (r *runner) retryNow(seq uint64, answer chan<- ReplayStatus) {
	cs := r.find(seq)
	switch {
	case !r.stuck[cs] || cs.blocked > 0 || !r.mayStart():
		answer <- ReplayStatus{State: ReplayNotDelivered, Detail: "not sent: the emitter is not ready for it; try again"}
	case len(r.sched.remove(func(queued *batchState) bool { return queued == cs })) == 0:
		answer <- ReplayStatus{State: ReplayInProgress}
	default:
		cs.operator = answer
		r.requested.push(cs)
	}
}

// startRequested gives free slots to the attempts that operators have asked for.
func (r *runner) startRequested(now time.Time) {
	for r.requested.len() > 0 && r.mayStart() && r.sched.inFlight < r.sched.slots && !r.exceedsMemory(r.requested.front()) {
		r.sched.inFlight++
		cs := r.requested.pop()
		cs.permit, _ = r.deps.Target.Admit(now, target.Request{Kind: target.Urgent})
		r.launch(cs, "")
	}
}

// onRequested ends an attempt that an operator asked for. After a success, finish answers.
func (r *runner) onRequested(d *attemptDone) {
	switch {
	case d.gone:
		d.cs.answer(ReplayResolved, "")
	case d.sent.Fate == target.CutOff:
		d.cs.answer(ReplayUnknown, "interrupted; look up the event with penstock explain")
	case d.sent.Fate != target.Answered:
		d.cs.answer(ReplayNotDelivered, "not sent: the emitter is not ready for it; try again")
	case d.sent.OK:
		delete(r.holds, d.cs.key)
	default:
		d.cs.answer(ReplayNotDelivered, oneLine(d.sent.Reason))
	}
}

// answer tells the waiting operator, if there is one.
func (cs *batchState) answer(state ReplayState, detail string) {
	if cs.operator != nil {
		cs.operator <- ReplayStatus{State: state, Detail: detail}
		cs.operator = nil
	}
}

// plan returns the next attempt at cs, which has failed and is in its lanes, and notes whether cs is stuck.
func (r *runner) plan(cs *batchState, class delivery.Class, asked time.Duration) NextAttempt {
	next := Next(r.cfg.Emitter.Retry, cs.seed, cs.tried(class), r.parks(cs), asked)
	if cs.keys != nil {
		r.stuck[cs] = true
	}
	cs.parked = next.Parked
	return next
}

// dropDiscarded frees the lanes of the stuck batches that an operator has discarded. One with a running
// attempt waits for a later call, so that its successor cannot overtake it.
func (r *runner) dropDiscarded() {
	if r.cfg.Resolved == nil || len(r.stuck) == 0 {
		return
	}
	discarded := func(cs *batchState) bool {
		return cs.attempts > 0 && cs.keys != nil && r.cfg.Resolved(cs.first, cs.last)
	}
	for _, cs := range r.sched.remove(discarded) {
		r.finish(cs)
	}
}

// stuckTotals returns the number of parked batches, and the longest time for which a lane has been stuck.
func (r *runner) stuckTotals() (parked int, longest time.Duration) {
	now := r.cfg.Now()
	for cs := range r.stuck {
		if cs.parked {
			parked++
		}
		longest = max(longest, now.Sub(cs.firstFailed)-cs.paused)
	}
	return parked, longest
}

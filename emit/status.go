package emit

import (
	"context"
	"time"

	"penstock/internal/delivery"
)

// Status is the owner's knowledge of how an emitter fares. Its times are those of Config.Now, and zero if there is none.
type Status struct {
	RunsFor     time.Duration     `json:"runs_for"`
	LastSuccess time.Time         `json:"last_success,omitzero"`
	LastFailure *delivery.Attempt `json:"last_failure,omitempty"`
	// FailingSince is the first of the failures in a row. Down means that so many have failed that only probes are sent.
	FailingSince time.Time `json:"failing_since,omitzero"`
	Down         bool      `json:"down,omitempty"`
	// NextAttempt is the time of the next probe, or else of the next retry.
	NextAttempt time.Time `json:"next_attempt,omitzero"`
	// Oldest is when the oldest unresolved event that Run has read was accepted.
	Oldest time.Time `json:"oldest,omitzero"`

	InFlight int     `json:"in_flight,omitempty"`
	Retrying int     `json:"retrying,omitempty"` // batches that wait for the time or the slot of their next attempt
	Limited  int     `json:"limited,omitempty"`  // batches whose last attempt was rate-limited
	Pace     float64 `json:"pace,omitempty"`     // as in Waiting
	// Held is the reason why the emitter starts nothing, whatever the destination does.
	Held      string `json:"held,omitempty"`
	OutOfRoom bool   `json:"out_of_room,omitempty"` // as in Waiting

	Queue *QueueStatus `json:"queue,omitempty"`

	Latencies Latencies `json:"-"`
}

// Status describes the Run.
func (c *Control) Status(ctx context.Context) (Status, error) {
	answer := make(chan Status, 1)
	if err := c.call(ctx, func(r *runner) { answer <- r.status(time.Now()) }); err != nil {
		return Status{}, err
	}
	return <-answer, nil
}

func (r *runner) status(now time.Time) Status {
	s := Status{RunsFor: now.Sub(r.began), OutOfRoom: r.loan.refused, Latencies: r.meter.latencies()}
	r.starter.describe(&s, now)
	if r.admitted.len() > 0 {
		s.Oldest = time.Unix(0, r.admitted.front().accepted)
	}
	if delayed := time.Unix(0, r.delays.oldest.accepted); len(r.delays.heap) > 0 && (s.Oldest.IsZero() || delayed.Before(s.Oldest)) {
		s.Oldest = delayed
	}
	switch {
	case r.leaseLost:
		s.Held = "its node has no contact with a leader"
	case r.letters.held:
		s.Held = "it cannot write dead letters: " + r.letters.cause
	}
	return s
}

// nextAttempt returns the local time at which a waiting batch is tried. A probe needs a batch that is due.
func (r *runner) nextAttempt(probeAt time.Time) time.Time {
	if r.sched.again.len()+r.sched.first.len() == 0 && len(r.sched.waiting) > 0 && r.sched.waiting[0].due.After(probeAt) {
		return r.sched.waiting[0].due
	}
	if r.wakeAt.After(probeAt) { // the emitter's rate
		return r.wakeAt
	}
	return probeAt
}

// hurryFor is how long after RetryAll a successful retry ends the waits of the other retries.
const hurryFor = time.Minute

// RetryAll ends waits, because an operator says that the destination is mended. It returns the number of stuck batches
// that are now due, and whether the breaker was open.
//
// The breaker's probe, every stuck batch and one other retry are due at once. The remaining retries follow once one of
// them succeeds, so that a mistaken operator does not use up their budgets. A batch that was rate-limited keeps its time.
func (c *Control) RetryAll(ctx context.Context) (stuck int, probe bool, err error) {
	done := make(chan struct{})
	err = c.call(ctx, func(r *runner) {
		defer close(done)
		now, others := time.Now(), 0
		probe, r.hurryUntil = r.deps.Target.ProbeNow(now), now.Add(hurryFor)
		r.hurry(now, func(bs *batchState) bool {
			if r.stuck[bs] {
				stuck++
				return true
			}
			others++
			return others == 1
		})
	})
	if err != nil {
		return 0, false, err
	}
	<-done
	return stuck, probe, nil
}

// hurryRest follows the success of a batch that had failed. A new event proves nothing about those.
func (r *runner) hurryRest(now time.Time) {
	if now.Before(r.hurryUntil) {
		r.hurryUntil = time.Time{}
		r.hurry(now, func(*batchState) bool { return true })
	}
}

// hurry makes the chosen retries due.
func (r *runner) hurry(now time.Time, chosen func(*batchState) bool) {
	for _, bs := range r.sched.remove(func(bs *batchState) bool { return bs.attempts > 0 && !bs.limited && chosen(bs) }) {
		bs.due = time.Time{}
		r.sched.add(bs, now)
	}
}

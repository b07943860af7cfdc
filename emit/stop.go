package emit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/internal/delivery"
)

// stopState tracks the shutdown of a Run. Attempts may finish until cutAt, and are then cancelled. At leaveAt
// the Run stops waiting for them. Outcomes may be committed until drainAt.
type stopState struct {
	stopping                bool
	cutAt, leaveAt, drainAt time.Time
	cut                     bool
}

// cancelTimeout is how long a sink may take to notice cancellation. After that its result is ignored.
const cancelTimeout = 2 * time.Second

func (s *stopState) next(now time.Time) time.Time {
	for _, t := range []time.Time{s.cutAt, s.leaveAt} {
		if now.Before(t) {
			return t
		}
	}
	return s.drainAt
}

// GraceOf returns how long attempts in flight may continue after ctx is cancelled.
func (c Config) GraceOf(ctx context.Context) time.Duration {
	select {
	case <-c.Hurry:
		return c.Grace
	default:
	}

	if errors.Is(context.Cause(ctx), ErrHandover) {
		return c.HandoverGrace
	}
	return c.Grace
}

// within sets the shutdown deadlines relative to now. It never extends them.
func (s *stopState) within(now time.Time, grace, drain time.Duration) {
	if cut := now.Add(grace); s.cutAt.IsZero() || cut.Before(s.cutAt) {
		s.cutAt = cut
		s.leaveAt = cut.Add(cancelTimeout)
		s.drainAt = cut.Add(cancelTimeout + drain)
	}
}

// beginStop stops new reads and attempts.
func (r *runner) beginStop(now time.Time, grace time.Duration) {
	r.stop.stopping = true
	r.stop.within(now, grace, r.cfg.Drain)
	r.mode.stop(now)
}

// drained reports whether the loop may exit, and with which error.
func (r *runner) drained(now time.Time) (bool, error) {
	if !r.stop.cut && !now.Before(r.stop.cutAt) {
		r.stop.cut = true
		r.cutOff()
	}

	r.reportUnwritten()
	busy := r.slots.used > 0 && now.Before(r.stop.leaveAt)
	if !busy && r.unwritten() == 0 && r.outbox.empty() {
		return true, nil
	}
	if now.Before(r.stop.drainAt) {
		return false, nil
	}

	r.stopWrites()
	left := r.unwritten() + r.outbox.uncommitted()
	return true, fmt.Errorf("%w: %d left", ErrNotDrained, left)
}

// reportUnwritten reports dead letters that could not be written as ordinary failed attempts. The deliveries
// stay pending and keep their attempt counts.
func (r *runner) reportUnwritten() {
	for _, l := range r.letters.abandon() {
		// A failed attempt always stands for a whole batch. The rejection of a part would thus end the retries of the other
		// events too, so it is forgotten, as after a crash.
		isPart := l.batch.pushed.partOf != nil
		if l.outcome.Attempts > 0 && !isPart {
			out := l.outcome
			out.First, out.Last = l.batch.first, l.batch.last
			r.outbox.note(l.batch, delivery.Failed, out)
		}
	}
}

// waitAttempts waits up to cancelTimeout for cancelled attempts, so that the sink can be closed.
func (r *runner) waitAttempts() {
	ended := make(chan struct{})
	go func() {
		r.attempts.Close()
		close(ended)
	}()

	timer := time.NewTimer(cancelTimeout)
	defer timer.Stop()
	select {
	case <-ended:
	case <-timer.C:
		r.log.Error("abandoning an attempt that ignored cancellation")
	}
}

// ErrStopping means that the emitter accepts no more work on this node. Operators read its text.
var ErrStopping = errors.New("the emitter is stopping on this node")

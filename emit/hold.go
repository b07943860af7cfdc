package emit

import (
	"context"
	"time"
)

// Unsettled is what a Run has begun, and the log doesn't show yet.
type Unsettled struct {
	// Sending has the batches whose attempts are running. It gives no deliveries.
	Sending []ContiguousRange
	// Uncommitted means that outcomes are still on their way to the log.
	Uncommitted bool
}

// Hold keeps the Run from starting attempts for the given time, and returns what it has still to finish. A purge repeats the
// call until nothing is left, so that it doesn't discard events that are arriving just then. A hold ends by itself, in case
// that purge dies. It has no effect on a queue.
func (c *Control) Hold(ctx context.Context, d time.Duration) (Unsettled, error) {
	response := make(chan Unsettled, 1)
	err := c.call(ctx, func(r *runner) {
		var left Unsettled
		if p, pushes := r.mode.(*push); pushes {
			p.holdUntil = time.Now().Add(d)
			left = r.unsettled()
		}
		response <- left
	})
	if err != nil {
		return Unsettled{}, err
	}
	return <-response, nil
}

func (r *runner) unsettled() Unsettled {
	left := Unsettled{Uncommitted: !r.outbox.empty() || r.letters.unwritten() > 0}
	for _, batch := range r.admitted.all() {
		if batch.phase == phaseSending || batch.phase == phaseRetrying || batch.pushed.joined {
			left.Sending = append(left.Sending, ContiguousRange{First: batch.first, Last: batch.last})
		}
	}
	return left
}

package dlq

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"penstock/internal/untrusted"
)

// A response may quote any event of its batch, and a parked batch can stay for ever. So when the batch loses an event, the
// records of the others must lose their responses (P14).
//
// A record therefore says how many events the batch had when its responses arrived. Batches never grow, so the smaller number is
// always the later one. That holds for copies from any node in any order, and the replicated state has the present number,
// so no process has to remember that an erasure is due.

// ShrinkBatch notes that the record's batch has at most this many events by now, and erases the responses that it got with more.
// It reports whether the batch had more. 0 stands for an unknown number.
func (r *Record) ShrinkBatch(events int) (shrunk bool) {
	if events == 0 || (r.BatchEvents != 0 && r.BatchEvents <= events) {
		return false
	}

	shrunk = r.BatchEvents != 0
	r.BatchEvents = events
	if !shrunk {
		return false
	}

	// Other records may share the list.
	r.Attempts = slices.Clone(r.Attempts)
	for i := range r.Attempts {
		r.Attempts[i].Body = untrusted.Text{}
	}
	return true
}

// ShrinkBatches applies changes that have only BatchEvents to every file that may have an earlier response. If that fails,
// Stats reports it as it does a failed Prune, until the next one.
func (v *Volume) ShrinkBatches(ctx context.Context, changes []Change) error {
	if len(changes) == 0 {
		return nil
	}

	// The noted failures have responses too, and a file of their own.
	err := errors.Join(v.writeReplays(ctx), v.Update(ctx, changes))
	if err == nil {
		return nil
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.pruneFailing = true
	return fmt.Errorf("erase the responses to batches that have lost events: %w", err)
}

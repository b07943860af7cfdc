package cores

import (
	"context"
	"time"
)

// Slots keep heartbeats on time, but busy slots still delay every commit by several scheduler turns. An owner that floods
// the slots must therefore pause between its turns, which leaves most of the CPU free for commits.
const (
	floodQueue = 8        // an owner with more waiting requests than this is flooding
	floodShare = 16       // it gets 1/floodShare of the cores
	probation  = 5 * turn // after a pause, it gets only one slot for this long
)

// Exempt marks the request's work as useful, so that its owner is never throttled for it. Ingest is exempt, because a
// producer may use the whole node.
func Exempt(ctx context.Context) {
	if w := workOf(ctx); w != nil {
		w.exempt = true
	}
}

// Wasted revokes Exempt, also for the work that the request has already done.
func Wasted(ctx context.Context) {
	if w := workOf(ctx); w != nil {
		w.exempt = false
		w.charge()
	}
}

// charge pauses a flooding owner in proportion to the time that the request has used.
func (w *work) charge() {
	if w.exempt || w.used <= 0 {
		return
	}
	if w.of.slots.Waiting(w.owner) > floodQueue {
		w.of.slots.Throttle(w.owner, w.used*floodShare/time.Duration(w.of.count), probation)
	}
	w.used = 0
}

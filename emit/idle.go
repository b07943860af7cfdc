package emit

import "time"

// idleState describes a Run that has nothing to do. Such a Run sets no timer unless it has delayed events, and it does not
// wake up when the lease changes. An idleState is immutable once it is published.
//
// A Run becomes idle only right after everySecond, so its gauges are up to date. Whatever wakes it ends the idleness,
// until everySecond has run again.
type idleState struct {
	// These channels signal new events and replay attempts, which change the gauges and the status without a batch being
	// read.
	accepted, attempted <-chan struct{}

	// Control.Status responds from these fields, so that it need not wake the Run.
	status Status
	began  time.Time
}

func (idle *idleState) currentStatus() Status {
	s := idle.status
	s.RunsFor = time.Since(idle.began)
	return s
}

// watchIdle subscribes to the signals that wake an idle Run, and returns the state to publish if the Run turns out to be
// idle. It returns nil if the Run has pending events that are not delayed. Call it before everySecond, so that a change
// after the gauges were updated still wakes the Run.
func (r *runner) watchIdle() *idleState {
	if r.waiting > 0 {
		return nil
	}

	idle := &idleState{attempted: r.deps.Target.AttemptEnded(), began: r.began}
	if r.cfg.Accepted != nil {
		idle.accepted = r.cfg.Accepted()
	}
	// Unlike r.waiting, Pending also counts the events that the Run has not read yet.
	if r.cfg.Pending != nil && r.cfg.Pending() > uint64(r.delays.events) {
		return nil
	}
	return idle
}

// isIdle reports whether the Run only waits for its next batch or for the end of a delay.
func (r *runner) isIdle() bool {
	overdue := !r.delays.overdueSince(r.cfg.Now()).IsZero()
	tracks := r.waiting > 0 || overdue || r.slots.used > 0 || (r.reservation.size > 0 && r.delays.len() == 0)
	writes := !r.outbox.empty() || r.letters.blocked || r.unwritten() > 0
	return r.reader.busy && !tracks && !writes && !r.stop.stopping && r.mode.nextStart().IsZero() && r.mode.idle()
}

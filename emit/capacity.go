package emit

import (
	"penstock/emit/budget"
	"penstock/internal/spec"
)

// A Run's capacity is the number of unresolved batches that it may track. It has ownCapacity of its own, and reserves the
// rest from the node's budget in steps.
const (
	// trackedBytes is the memory of a tracked batch, without its payload.
	trackedBytes = 640
	// These many places in a lane, or spilled batches, take the memory of one tracked batch.
	placesPerBatch  = 8
	spilledPerBatch = 64

	// ownCapacity keeps a healthy emitter going when the budget is used up. The batches that are being sent come on top, and
	// so do up to maxConcluding whose final outcome is being committed.
	ownCapacity   = 64
	maxConcluding = 2048
	capacityStep  = 16

	// modestCapacity is more than the queue of first attempts and the slots of the largest concurrency.
	modestCapacity = 4096
	// fewFailures batches can be passed even after a few large backlogs have taken all that they may.
	fewFailures = 256
)

// The percentages of the pool up to which a Run may reserve, by its purpose. A tracked batch stays until it is resolved, so
// what failing emitters have taken may not come back for days.
const (
	toReadAhead       = 25
	toPassFailures    = 75
	toPassFewFailures = 85
	toKeepDelivering  = 90
	toDelayOrLease    = 100
)

// reservation is the capacity that a Run has from the node's budget.
type reservation struct {
	account *budget.Account
	size    int  // in batches
	denied  bool // the Run needs more to get past failing or delayed events
}

// hasCapacity reports whether the Run may track another batch, and reserves capacity for it if necessary. A Run may exceed
// Config.MaxWaiting only if it has nothing else to send and most of its batches are waiting because of failures.
func (r *runner) hasCapacity() bool {
	lacking := r.capacityUsed() + 1 - ownCapacity - r.reservation.size
	if lacking <= 0 && r.waiting < r.cfg.MaxWaiting {
		return true
	}

	waiting := r.mode.waiting()
	passesFailures := waiting.untried == 0 && 2*(waiting.deferred+r.behindStuck) >= r.waiting
	if !passesFailures && r.waiting >= r.cfg.MaxWaiting {
		return false
	}
	if lacking <= 0 {
		return true
	}

	size := r.reservation.size + max(lacking, capacityStep)
	if r.reservation.account.Grow(size*trackedBytes, r.purpose(waiting, passesFailures)) {
		r.reservation.size = size
		return true
	}

	if passesFailures && !r.reservation.denied {
		r.reservation.denied = true
		r.log.Warn("too many failing or delayed events wait; later events wait too", "waiting", r.waiting, "delayed", r.delays.events)
	}
	return false
}

// purpose returns why the Run needs more capacity, as the percentage of the pool that this justifies.
func (r *runner) purpose(waiting waitCounts, passesFailures bool) int {
	switch {
	case r.atRest()-waiting.leased < ownCapacity, r.mode.mustRead():
		return toDelayOrLease
	case r.progress.isRecent() && r.waiting < modestCapacity:
		return toKeepDelivering
	case !passesFailures, r.cfg.Order == spec.OrderTotal: // nothing can pass in a single lane
		return toReadAhead
	case r.waiting < fewFailures:
		return toPassFewFailures
	}
	return toPassFailures
}

// hasCapacityToResume reports whether the Run may track a batch that it has set aside. Some need no reservation, because the
// delays or the spill may have taken all the capacity, and only their delivery frees it.
func (r *runner) hasCapacityToResume() bool {
	return r.atRest() < min(ownCapacity+r.setAside()/16, r.cfg.MaxWaiting) || r.hasCapacity()
}

// capacityIsShort reports whether the Run will soon be unable to read ahead.
func (r *runner) capacityIsShort() bool {
	if r.waiting >= r.cfg.MaxWaiting/2 {
		return true
	}
	pool := r.deps.Budget.Tracked
	return r.waiting >= ownCapacity/2 && pool.Used() >= pool.Limit()/100*toReadAhead
}

// fullOfDelayed reports whether the Run is out of capacity, and delayed events take most of what it has.
func (r *runner) fullOfDelayed() bool {
	return r.reservation.denied && r.delays.asBatches() > r.waiting
}

func (r *runner) capacityUsed() int {
	furtherPlaces := max(0, r.lanes.places-r.waiting) // trackedBytes includes the first one
	return r.atRest() + len(r.delays.reading) + r.setAside() + furtherPlaces/placesPerBatch
}

// atRest counts the tracked batches that are neither being sent nor about to finish.
func (r *runner) atRest() int {
	return r.waiting - r.slots.used - min(r.outbox.concluding, maxConcluding)
}

// setAside returns the number of tracked batches that would take the memory of the delays and the spill.
func (r *runner) setAside() int { return r.delays.asBatches() + r.spill.count/spilledPerBatch }

// releaseCapacity releases the capacity that the Run does not use, except one step.
func (r *runner) releaseCapacity() {
	spare := ownCapacity + r.reservation.size - r.capacityUsed()

	// The running attempts may fail, and then need their capacity back.
	if r.reservation.denied && spare-r.slots.used >= capacityStep/2 {
		r.reservation.denied = false
		r.log.Info("there is capacity for later events again")
	}

	if n := min(r.reservation.size, spare-capacityStep); n > 0 {
		r.reservation.size -= n
		r.reservation.account.Set(r.reservation.size * trackedBytes)
	}
}

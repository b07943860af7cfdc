package cores

import (
	"context"
	"time"
)

// Slots keep heartbeats on time, but busy slots still delay every commit by several scheduler turns. So an owner
// that floods the slots must rest between its turns, and most of the CPU stays idle for commits.
const (
	floodQueue = 8           // an owner with more waiting requests than this is flooding
	floodShare = 16          // it gets 1/floodShare of the cores
	probation  = 5 * turn    // after a rest, it gets only one slot for this long
	maxRest    = time.Second // limits the effect of a turn during which the process was paused
)

// Exempt declares the request's work useful, so that its owner never rests for it. Ingest is exempt, because a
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

func (w *work) charge() {
	if !w.exempt && w.used > 0 {
		w.of.slots.rest(w.owner, w.used*floodShare/time.Duration(w.of.slots.each))
		w.used = 0
	}
}

// rest keeps a flooding owner from new slots for another d.
func (p *Slots) rest(owner string, d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.waiting[owner]) <= floodQueue {
		return
	}
	d = min(d+max(0, time.Until(p.mu.resting[owner])), maxRest)
	p.mu.resting[owner] = time.Now().Add(d)
	wake := func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if time.Since(p.mu.resting[owner]) >= probation {
			delete(p.mu.resting, owner)
		}
		p.serveLocked()
	}
	time.AfterFunc(d, wake)
	time.AfterFunc(d+probation, wake)
}

// floods reports whether owner is resting or on probation.
func (p *Slots) floods(owner string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, floods := p.mu.resting[owner]
	return floods
}

func (p *Slots) mayEnterLocked(owner string) bool {
	if until, floods := p.mu.resting[owner]; floods {
		return p.mu.held[owner] == 0 && !time.Now().Before(until)
	}
	return p.mu.held[owner] < p.each
}

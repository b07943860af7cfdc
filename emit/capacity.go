package emit

import (
	"sync"

	"penstock/internal/limit/fairshare"
)

// Capacity bounds the unresolved batches that all Runs of a node track. Each takes about 500 bytes, without its payload.
// A Run has ownCapacity batches of its own, and reserves the rest in steps. It is safe for concurrent use.
//
// Channels share the capacity according to the quotas of package fairshare. The second half is set aside for Runs that need
// to read past failing events.
type Capacity struct {
	size int

	mu        sync.Mutex
	reserved  int
	byChannel map[string]int
}

const (
	// NodeCapacity is the number of batches that a node's Capacity grants.
	NodeCapacity = 1 << 19
	// ownCapacity is more than the queue of first attempts and the slots of the largest concurrency.
	ownCapacity  = 4096
	capacityStep = 1024
)

// NewCapacity returns a Capacity that grants up to size batches.
func NewCapacity(size int) *Capacity { return &Capacity{size: size, byChannel: map[string]int{}} }

// reserve reports whether the channel gets another capacityStep.
func (c *Capacity) reserve(channel string, pastFailures bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	use := fairshare.Use{Limit: int64(c.size), Used: int64(c.reserved), Own: int64(c.byChannel[channel])}
	if !use.Fits(capacityStep) || (!pastFailures && c.reserved+capacityStep > c.size/2) {
		return false
	}

	c.reserved += capacityStep
	c.byChannel[channel] += capacityStep
	return true
}

// halfUsed reports whether only the second half is left.
func (c *Capacity) halfUsed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reserved+capacityStep > c.size/2
}

func (c *Capacity) release(channel string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.reserved -= n
	c.byChannel[channel] -= n
	if c.byChannel[channel] == 0 {
		delete(c.byChannel, channel)
	}
}

// reservation is the part of the node's Capacity that one Run holds.
type reservation struct {
	size   int
	denied bool // the Run needs more to get past failing or delayed events
}

// hasCapacity reports whether the Run may track another batch, and reserves capacity for it if necessary. A Run may exceed
// Config.MaxWaiting only if it has nothing else to send and most of its batches are waiting because of failures.
func (r *runner) hasCapacity() bool {
	used := r.capacityUsed()
	if used < min(ownCapacity+r.reservation.size, r.cfg.MaxWaiting) {
		return true
	}

	waiting := r.mode.waiting()
	pastFailures := waiting.untried == 0 && 2*(waiting.deferred+r.behindStuck) >= r.waiting
	switch {
	case !pastFailures && r.waiting >= r.cfg.MaxWaiting:
		return false
	case used < ownCapacity+r.reservation.size:
		return true
	case r.deps.Capacity.reserve(r.cfg.Channel, pastFailures):
		r.reservation.size += capacityStep
		return true
	case pastFailures && !r.reservation.denied:
		r.reservation.denied = true
		r.log.Warn("too many failing or delayed events wait; later events wait too", "waiting", r.waiting, "delayed", r.delays.events)
	}
	return false
}

// fullOfDelayed reports whether the Run is out of capacity, and delayed events take most of what it has.
func (r *runner) fullOfDelayed() bool {
	return r.reservation.denied && r.delays.asBatches() > r.waiting
}

func (r *runner) capacityUsed() int { return r.waiting + len(r.delays.reading) + r.delays.asBatches() }

// releaseCapacity releases the steps that the Run does not use, except one.
func (r *runner) releaseCapacity() {
	spare := ownCapacity + r.reservation.size - r.capacityUsed()
	if r.reservation.denied && spare >= capacityStep/2 {
		r.reservation.denied = false
		r.log.Info("there is capacity for later events again")
	}

	if n := min(r.reservation.size, (spare/capacityStep-1)*capacityStep); n > 0 {
		r.reservation.size -= n
		r.deps.Capacity.release(r.cfg.Channel, n)
	}
}

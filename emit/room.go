package emit

import (
	"sync"

	"penstock/internal/share"
)

// Room bounds the unresolved batches that all Runs of a node track. Each takes about 500 bytes, without its payload.
// A Run has ownRoom batches of its own, and borrows the rest in steps. It is safe for concurrent use.
//
// Channels divide it by the rule of package share. The second half is only
// for Runs that must get past failing events.
type Room struct {
	size int

	mu   sync.Mutex
	lent int
	to   map[string]int // by channel
}

const (
	// RoomSize is the number of batches that a node's Room lends.
	RoomSize = 1 << 19
	// ownRoom is more than the queue of first attempts and the slots of the largest concurrency.
	ownRoom  = 4096
	roomStep = 1024
)

// NewRoom returns a Room that lends up to size batches.
func NewRoom(size int) *Room { return &Room{size: size, to: map[string]int{}} }

// lend reports whether the channel gets another roomStep.
func (m *Room) lend(channel string, pastFailures bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	use := share.Use{Limit: int64(m.size), Used: int64(m.lent), Own: int64(m.to[channel])}
	if !use.Fits(roomStep) || !pastFailures && m.lent+roomStep > m.size/2 {
		return false
	}
	m.lent += roomStep
	m.to[channel] += roomStep
	return true
}

// short reports whether only the second half is left.
func (m *Room) short() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lent+roomStep > m.size/2
}

func (m *Room) takeBack(channel string, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lent -= n
	m.to[channel] -= n
	if m.to[channel] == 0 {
		delete(m.to, channel)
	}
}

// loan is the part of the node's Room that one Run holds.
type loan struct {
	size    int
	refused bool // the Run needs more to get past failing events
}

// hasRoom reports whether the Run may track another batch, and borrows room for it if need be. Beyond
// Config.MaxWaiting it goes on only if it has nothing else to send, and most of its batches wait because of failures.
func (r *runner) hasRoom() bool {
	used := r.roomUsed()
	if used < min(ownRoom+r.loan.size, r.cfg.MaxWaiting) {
		return true
	}
	waiting := r.mode.waiting()
	pastFailures := waiting.untried == 0 && 2*(waiting.deferred+r.behindStuck) >= r.waiting
	switch {
	case !pastFailures && r.waiting >= r.cfg.MaxWaiting:
		return false
	case used < ownRoom+r.loan.size:
		return true
	case r.deps.Room.lend(r.cfg.Channel, pastFailures):
		r.loan.size += roomStep
		return true
	case pastFailures && !r.loan.refused:
		r.loan.refused = true
		r.log.Warn("too many failing events wait; later events wait too", "waiting", r.waiting)
	}
	return false
}

func (r *runner) roomUsed() int { return r.waiting + r.delays.asBatches() }

// returnRoom gives back the steps that the Run does not use, except one.
func (r *runner) returnRoom() {
	spare := ownRoom + r.loan.size - r.roomUsed()
	if r.loan.refused && spare >= roomStep/2 {
		r.loan.refused = false
		r.log.Info("there is room for later events again")
	}
	if n := min(r.loan.size, (spare/roomStep-1)*roomStep); n > 0 {
		r.loan.size -= n
		r.deps.Room.takeBack(r.cfg.Channel, n)
	}
}

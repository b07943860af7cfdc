package api

import (
	"context"
	"errors"
	"io"
	"sync"

	"penstock/internal/cores"
)

// admission bounds what is under way: requests and the bytes of their bodies. It never waits: what does not fit is refused
// at once, so that overload costs the client a retry and the node nothing (P8).
type admission struct {
	mu struct {
		sync.Mutex
		maxRequests, requests int
		maxBytes, bytes       int64
	}
}

func newAdmission(requests int, bytes int64) *admission {
	a := &admission{}
	a.resize(requests, bytes)
	return a
}

// resize changes the bounds for what comes; what is under way stays.
func (a *admission) resize(requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.maxRequests, a.mu.maxBytes = requests, bytes
}

// enter admits a request, or refuses it. The caller must leave, with the bytes that it has reserved by then.
func (a *admission) enter() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.requests >= a.mu.maxRequests {
		return false
	}
	a.mu.requests++
	return true
}

// reserve takes room for more of a body that holds some. One that is alone always has it: to repeat it later would not help.
func (a *admission) reserve(held, more int64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.bytes+more > a.mu.maxBytes && a.mu.bytes > held {
		return false
	}
	a.mu.bytes += more
	return true
}

func (a *admission) give(bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.bytes -= bytes
}

// errNoRoom: the bodies under way hold all bytes that they may.
var errNoRoom = errors.New("no room for the body")

// room is what one request's body holds. It grows with the bytes that arrive, whatever the request says of its length: those who send slowly, or
// nothing, must not hold what others need.
type room struct {
	of    *admission
	bytes int64
}

// shrink gives back what the body turned out not to need.
func (r *room) shrink(needed int64) {
	if needed < r.bytes {
		r.of.give(r.bytes - needed)
		r.bytes = needed
	}
}

// countedBody reserves room before it is held in memory (event.Reserver), and a place on a core before more than a little is done with it
// (event.Worker).
type countedBody struct {
	io.Reader
	ctx  context.Context
	room *room
}

// Work implements event.Worker.
func (b countedBody) Work(n int) error { return cores.Spend(b.ctx, n) }

// Reserve implements event.Reserver.
func (b countedBody) Reserve(n int) error {
	if !b.room.of.reserve(b.room.bytes, int64(n)) {
		return errNoRoom
	}
	b.room.bytes += int64(n)
	return nil
}

// load is what is under way.
func (a *admission) load() (requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests, a.mu.bytes
}

func (a *admission) leave(bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.requests--
	a.mu.bytes -= bytes
}

// crowded reports whether more than half of either limit is in use.
func (a *admission) crowded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests > a.mu.maxRequests/2 || a.mu.bytes > a.mu.maxBytes/2
}

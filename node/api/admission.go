package api

import (
	"context"
	"errors"
	"io"
	"sync"

	"penstock/internal/cores"
)

// admission limits the number of running ingest requests and the size of their bodies. It refuses instead of
// waiting, so overload costs the client a retry and the node nothing (P8).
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

// resize changes the limits for new requests.
func (a *admission) resize(requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.maxRequests, a.mu.maxBytes = requests, bytes
}

// enter reports whether a request is admitted. If so, the caller must call leave with the bytes it reserved.
func (a *admission) enter() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.requests >= a.mu.maxRequests {
		return false
	}
	a.mu.requests++
	return true
}

// reserve adds more bytes to a body that already has held. It always succeeds if no other body is in memory,
// because a retry would not help.
func (a *admission) reserve(held, more int64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.bytes+more > a.mu.maxBytes && a.mu.bytes > held {
		return false
	}
	a.mu.bytes += more
	return true
}

func (a *admission) release(bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.bytes -= bytes
}

// errNoRoom means that running requests use all of limits.in_flight_bytes.
var errNoRoom = errors.New("no room for the body")

// reservation is the memory counted for one body. It grows as bytes arrive and ignores Content-Length, so a slow
// sender cannot block memory that it does not use.
type reservation struct {
	of    *admission
	bytes int64
}

// shrink releases the bytes above needed.
func (r *reservation) shrink(needed int64) {
	if needed < r.bytes {
		r.of.release(r.bytes - needed)
		r.bytes = needed
	}
}

// countedBody lets the parser reserve memory (event.Reserver) and CPU time (event.Worker) before it uses them.
type countedBody struct {
	io.Reader
	ctx  context.Context
	room *reservation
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

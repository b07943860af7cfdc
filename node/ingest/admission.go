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
		shares                map[string]share // by caller, while it has a running request
	}
}

// share is the part of both limits that one caller uses.
type share struct {
	requests int
	bytes    int64
}

// A caller may use up to shareRatio times as much as it leaves free, so that its stalled uploads cannot lock
// other producers out. A caller alone gets 7/8 of each limit. By default the rest holds a body of the largest size.
const shareRatio = 7

// Several callers together could still take everything. So 1/reserveRatio of each limit is kept for callers with a
// single request of at most smallBody bytes.
const (
	reserveRatio = 32
	smallBody    = 64 << 10
)

func newAdmission(requests int, bytes int64) *admission {
	a := &admission{}
	a.mu.shares = map[string]share{}
	a.resize(requests, bytes)
	return a
}

// resize changes the limits for new requests.
func (a *admission) resize(requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.maxRequests, a.mu.maxBytes = requests, bytes
}

// enter admits a request of the named caller. If it reports true, the request must call leave.
func (a *admission) enter(caller string) (reservation, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	own, free := a.mu.shares[caller], a.mu.maxRequests-a.mu.requests-1
	overShare := own.requests+1 > shareRatio*free || free < a.mu.maxRequests/reserveRatio
	if free < 0 || own.requests > 0 && overShare {
		return reservation{}, false
	}
	own.requests++
	a.mu.requests++
	a.mu.shares[caller] = own
	return reservation{of: a, caller: caller}, true
}

// errNoRoom means that running requests use all of limits.in_flight_bytes, or all of the caller's share.
var errNoRoom = errors.New("no room for the body")

// reservation is the memory counted for one body. It grows as bytes arrive and ignores Content-Length, so a slow
// sender cannot block memory that it does not use.
type reservation struct {
	of     *admission
	caller string
	bytes  int64
	read   int64 // bytes of the body as sent
	body   pooledBody
}

// The parser's buffers are at most bufferRatio times as large as the uncompressed body, plus bufferExtra.
const (
	bufferRatio = 5
	bufferExtra = 32 << 10
)

// bodyBytes is a lower bound for the uncompressed size of the body. Call it right after parsing.
func (r *reservation) bodyBytes() int64 { return max(r.read, (r.bytes-bufferExtra)/bufferRatio) }

// resize sets the reserved bytes, and reports whether they fit. A caller's only body may exceed the share, and
// the node's only body may exceed the limit, because a retry would not help.
func (r *reservation) resize(bytes int64) bool {
	a, more := r.of, bytes-r.bytes
	a.mu.Lock()
	defer a.mu.Unlock()
	own, free := a.mu.shares[r.caller], a.mu.maxBytes-a.mu.bytes-more
	inReserve := own.bytes+more > smallBody && free < a.mu.maxBytes/reserveRatio
	overLimit := a.mu.bytes > r.bytes && (free < 0 || inReserve)
	overShare := own.bytes > r.bytes && own.bytes+more > shareRatio*free
	if more > 0 && (overLimit || overShare) {
		return false
	}
	own.bytes += more
	a.mu.bytes += more
	a.mu.shares[r.caller], r.bytes = own, bytes
	return true
}

// leave ends the reservation. The body, and so the data of its events, must not be used afterwards.
func (r *reservation) leave() {
	r.body.release()
	a := r.of
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.requests--
	a.mu.bytes -= r.bytes
	if own := a.mu.shares[r.caller]; own.requests > 1 {
		a.mu.shares[r.caller] = share{own.requests - 1, own.bytes - r.bytes}
	} else {
		delete(a.mu.shares, r.caller)
	}
}

// countedBody lets the parser reserve memory (event.Allocator) and CPU time (event.Worker) before it uses them.
type countedBody struct {
	io.Reader
	ctx  context.Context
	room *reservation
}

// Read implements io.Reader.
func (b countedBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.room.read += int64(n)
	return n, err
}

// Work implements event.Worker.
func (b countedBody) Work(n int) error { return cores.Spend(b.ctx, n) }

// Grow implements event.Allocator.
func (b countedBody) Grow(buffer []byte, size int) ([]byte, error) {
	if !b.room.resize(b.room.bytes + int64(size-cap(buffer))) {
		return nil, errNoRoom
	}
	return b.room.body.grow(buffer, size), nil
}

func (a *admission) load() (requests int, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests, a.mu.bytes
}

// crowded reports whether more than half of either limit is in use.
func (a *admission) crowded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.requests > a.mu.maxRequests/2 || a.mu.bytes > a.mu.maxBytes/2
}

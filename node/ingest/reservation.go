package ingest

import (
	"bytes"
	"context"
	"errors"
	"io"

	"penstock/event"
	"penstock/internal/limit/cores"
)

// ErrNoCapacity means that running requests use all of limits.in_flight_bytes, or all of the caller's quota.
var ErrNoCapacity = errors.New("no capacity for the body")

// Reservation is the memory counted for one body. It grows as bytes arrive and ignores Content-Length, so a slow
// sender cannot block memory that it does not use. It belongs to one goroutine.
type Reservation struct {
	of     *Admission
	caller string
	bytes  int64
	read   int64 // bytes of the body as sent
	buffer int64 // size of the last buffer, which the events' data point into
	events int64 // the part of bytes that the parser has reserved for events, until keep
	body   pooledBody
	// bodyReleased means that keep has given the body back, so that it cannot be parsed again.
	bodyReleased bool
}

// The parser's buffers are at most bufferRatio times as large as the uncompressed body, plus bufferExtra.
const (
	bufferRatio = 5
	bufferExtra = 32 << 10
)

// bodyBytes is a lower bound for the uncompressed size of the body. Call it right after parsing.
func (r *Reservation) bodyBytes() int64 {
	return max(r.read, (r.bytes-r.events-bufferExtra)/bufferRatio)
}

// Resize sets the reserved bytes, and reports whether they fit. A caller's only body may exceed the quota, and
// the node's only body may exceed the limit, because a retry would not help.
func (r *Reservation) Resize(size int64) bool {
	a := r.of
	more := size - r.bytes

	a.mu.Lock()
	defer a.mu.Unlock()

	own := a.mu.usages[r.caller]
	free := a.mu.maxBytes - a.mu.bytes - more
	inReserve := own.bytes+more > smallBody && free < a.mu.maxBytes/reserveRatio
	overLimit := a.mu.bytes > r.bytes && (free < 0 || inReserve)
	overQuota := own.bytes > r.bytes && own.bytes+more > quotaRatio*free
	if more > 0 && (overLimit || overQuota) {
		return false
	}

	own.bytes += more
	a.mu.bytes += more
	a.mu.usages[r.caller] = own
	r.bytes = size
	return true
}

// raise is Resize, but never lowers the reservation.
func (r *Reservation) raise(size int64) bool { return r.Resize(max(size, r.bytes)) }

// keep changes the reservation from the parser's buffers to the parsed events and the buffer that they keep alive. It
// returns the bytes to charge to the caller's quota, and reports whether the events fit.
func (r *Reservation) keep(ctx context.Context, events []event.Event) (charged int64, ok bool) {
	size := bytesOf(events)
	charged = max(size, r.bodyBytes())

	if r.bytes-r.events > bufferRatio*size+bufferExtra {
		// The body is mostly white space. The events' data would keep all of it in memory, uncounted.
		cores.Wasted(ctx)
		for i := range events {
			events[i].Data = bytes.Clone(events[i].Data)
		}
		r.body.release()
		r.buffer = 0
		r.bodyReleased = true
	}

	r.events = 0
	return charged, r.Resize(max(size, r.buffer))
}

// bytesOf estimates the memory of the events, attributes included.
func bytesOf(events []event.Event) (n int64) {
	for i := range events {
		n += int64(events[i].StructuredSize())
	}
	return n
}

// Leave ends the reservation. The body, and so the data of its events, must not be used afterwards.
func (r *Reservation) Leave() {
	r.body.release()

	a := r.of
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.requests--
	a.mu.bytes -= r.bytes
	if own := a.mu.usages[r.caller]; own.requests > 1 {
		a.mu.usages[r.caller] = usage{own.requests - 1, own.bytes - r.bytes}
	} else {
		delete(a.mu.usages, r.caller)
	}
}

// Body lets the parser reserve memory (event.Allocator, event.Reserver) and CPU time (event.Worker) before it uses them.
type Body struct {
	io.Reader
	ctx         context.Context
	reservation *Reservation
}

// Body wraps the body of the request. It charges its work to the core that ctx holds.
func (r *Reservation) Body(ctx context.Context, body io.Reader) Body { return Body{body, ctx, r} }

// Read implements io.Reader.
func (b Body) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.reservation.read += int64(n)
	return n, err
}

// Work implements event.Worker.
func (b Body) Work(n int) error { return cores.Spend(b.ctx, n) }

// Reserve implements event.Reserver.
func (b Body) Reserve(n int) error {
	if !b.reservation.Resize(b.reservation.bytes + int64(n)) {
		return ErrNoCapacity
	}
	b.reservation.events = int64(n)
	return nil
}

// Grow implements event.Allocator.
func (b Body) Grow(buffer []byte, size int) ([]byte, error) {
	if !b.reservation.Resize(b.reservation.bytes + int64(size-cap(buffer))) {
		return nil, ErrNoCapacity
	}
	b.reservation.buffer = int64(size)
	return b.reservation.body.grow(buffer, size), nil
}

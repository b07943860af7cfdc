package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/limit/cores"
	"penstock/internal/limit/unauthenticated"
	"penstock/node/ingest"
)

// uploadGrace is how long a new upload is safe from eviction.
const uploadGrace = 250 * time.Millisecond

// uploadWeight is the size that an upload is charged in addition to its buffer. It equals an admission's default number of
// bytes per request.
const uploadWeight = 16 << 10

// uploads lists the requests of one admission whose bodies are still arriving: inbound webhooks, or requests to the SQS
// port. Their signature covers the body, so nobody has verified them, and a slow one gives way to a newer request.
// Otherwise a few idle connections would lock honest senders out.
type uploads struct {
	mu       sync.Mutex
	all      []*upload       // oldest first
	verified map[string]bool // the addresses from which an upload had a valid signature
}

// maxVerified bounds the addresses that uploads remembers. Beyond it, all are forgotten, and each must succeed again.
const maxVerified = 4096

// noteVerified remembers that an upload from the address had a valid signature.
func (l *uploads) noteVerified(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.verified == nil || len(l.verified) >= maxVerified {
		l.verified = map[string]bool{}
	}
	l.verified[address] = true
}

// upload is a request whose body is still arriving.
type upload struct {
	of      *uploads
	address string
	begun   time.Time
	wake    func() // ends the request's waits
	evicted atomic.Bool
	buffer  atomic.Int64  // bytes
	left    chan struct{} // the request closes it after it has left the admission
}

// newUpload returns the upload of a request. cancel must end ctx.
func (l *uploads) newUpload(ctx context.Context, cancel func(), w http.ResponseWriter, address string) *upload {
	// An upload can wait for its client, for the unauthenticated callers' quota of the CPU, and for a core or capacity.
	wake := func() {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now()) // fails only without a connection
		unauthenticated.Dismiss(ctx)
		cancel()
	}
	return &upload{of: l, address: address, begun: time.Now(), wake: wake, left: make(chan struct{})}
}

// read calls f, which reads the body. It returns ingest.ErrNoCapacity if a newer request has evicted u meanwhile.
func (u *upload) read(f func() error) error {
	l := u.of
	l.mu.Lock()
	l.all = append(l.all, u)
	l.mu.Unlock()

	err := f()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = slices.DeleteFunc(l.all, func(x *upload) bool { return x == u })
	if u.evicted.Load() {
		return ingest.ErrNoCapacity
	}
	return err
}

// freeCapacity evicts one upload, and reports whether its capacity is free. A request waits only for older ones, so this
// cannot deadlock.
func (u *upload) freeCapacity(ctx context.Context) bool {
	victim := u.of.evictFor(u)
	if victim == nil {
		return false
	}

	select {
	case <-victim.left:
		return true
	case <-ctx.Done():
		return false
	}
}

// evictFor interrupts and returns the oldest upload that u may evict, or returns nil. u may evict uploads from its own
// address, or from an address that holds at least as much memory. A greedy address therefore displaces only itself, while a
// busy sender still displaces a greedy one.
//
// A verified address also displaces any unverified one, because many addresses could together fill the admission while each
// holds little.
func (l *uploads) evictFor(u *upload) *upload {
	l.mu.Lock()
	defer l.mu.Unlock()

	held := map[string]int64{}
	for _, x := range l.all {
		if x != u {
			held[x.address] += uploadWeight + x.buffer.Load()
		}
	}

	i := slices.IndexFunc(l.all, func(x *upload) bool {
		outranked := l.verified[u.address] && !l.verified[x.address]
		return u.begun.Sub(x.begun) >= uploadGrace && (outranked || held[x.address] >= held[u.address])
	})
	if i < 0 || u.evicted.Load() {
		return nil
	}

	victim := l.all[i]
	l.all = slices.Delete(l.all, i, i+1)
	victim.evicted.Store(true)
	victim.wake()
	return victim
}

// uploadBody is the body of an upload. It evicts older uploads to get capacity.
type uploadBody struct {
	ingest.Body
	ctx    context.Context
	upload *upload
}

// Read checks for an eviction, because pacedBody may have moved the deadline again.
func (b uploadBody) Read(p []byte) (int, error) {
	if b.upload.evicted.Load() {
		return 0, ingest.ErrNoCapacity
	}
	return b.Body.Read(p)
}

// inflatePrice is the CPU time that an unauthenticated caller pays for each byte that the node may have to decompress and
// verify.
const inflatePrice = 8 * time.Nanosecond

// Work implements event.Worker. Only decompression calls it, and no signature has been verified by then.
func (b uploadBody) Work(n int) error {
	if n > 0 {
		// Release the core, because Spend waits if the unauthenticated callers' budget is used up.
		cores.Leave(b.ctx)
		if err := unauthenticated.Spend(b.ctx, time.Duration(n)*inflatePrice); err != nil {
			return ingest.ErrNoCapacity
		}
	}
	return b.Body.Work(n)
}

// Grow implements event.Allocator.
func (b uploadBody) Grow(buffer []byte, size int) ([]byte, error) {
	grown, err := b.Body.Grow(buffer, size)
	for err != nil && b.upload.freeCapacity(b.ctx) {
		grown, err = b.Body.Grow(buffer, size)
	}
	if err == nil {
		b.upload.buffer.Store(int64(size))
	}
	return grown, err
}

package budget

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// smallRead is the size up to which a read is not counted, so that ordinary events never wait behind large batches.
const smallRead = 32 << 10

// Reads limits the memory of the batches that are being read, before any Pool knows their size. A batch that is larger than
// the limit is read alone. It is safe for concurrent use.
type Reads struct {
	limit int
	free  *semaphore.Weighted
}

// NewReads returns an unused Reads.
func NewReads(limit int) *Reads {
	return &Reads{limit: limit, free: semaphore.NewWeighted(int64(limit))}
}

// Read is the memory of one read. Only one goroutine may use it, and must call Release in the end.
type Read struct {
	reads        *Reads
	held, wanted int
}

// Begin returns a Read that holds nothing. If r is nil, the Read has no limit.
func (r *Reads) Begin() Read { return Read{reads: r} }

// Grow reports whether the read may go on now that it has reached size. If it needs more memory for that, it asks for its
// expected final size. After false, the caller must drop what it has read, call Await, and start again. Waiting with part of
// a batch could deadlock.
func (r *Read) Grow(size, expected int) bool {
	if r.reads == nil || size <= max(smallRead, r.held) || r.held == r.reads.limit {
		return true
	}

	// The margin bounds how often a read starts again when its later events are larger than expected.
	r.wanted = min(max(size, expected)+r.held/2, r.reads.limit)
	if !r.reads.free.TryAcquire(int64(r.wanted - r.held)) {
		return false
	}
	r.held = r.wanted
	return true
}

// Await waits for the memory that Grow could not get. It fails only if ctx ends.
func (r *Read) Await(ctx context.Context) error {
	r.Release()
	if err := r.reads.free.Acquire(ctx, int64(r.wanted)); err != nil {
		return err
	}
	r.held = r.wanted
	return nil
}

// Release gives the memory back.
func (r *Read) Release() {
	if r.held > 0 {
		r.reads.free.Release(int64(r.held))
		r.held = 0
	}
}

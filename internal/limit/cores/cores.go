// Package cores limits CPU-heavy request work to the number of cores, so that Raft heartbeats stay on time.
//
// Go's scheduler runs busy goroutines for 10 ms each, so a heartbeat that queues behind a few hundred of them is late, and
// the cluster loses its leader. Work that may take a millisecond or more therefore needs one of a few slots. That covers
// decompression, parsing, schema checks, scans, exports and metrics. Small requests need no slot.
//
// Begin attaches a request's state to its context, and whoever calls it calls Leave when the request ends. Background
// work uses no slots, so it takes none from producers. Emitters pass a Turnstile instead.
//
// A request must hold no slot while it waits. For the two usual waits, no handler has to do anything:
//
//   - The cluster that package node hands out releases the slot in every method that takes the request's context.
//   - The API releases it before it writes a response.
//
// Code that waits for anything else calls Leave first, right where it waits: for a plugin, an emitter's loop, a
// semaphore, a new entry, or work that runs under another context. After any wait, heavy work calls Step again.
package cores

import (
	"context"
	"sync/atomic"
	"time"

	"penstock/internal/limit/semaphore"
)

const (
	// Free is the number of bytes that a request may process without a slot: about 0.2 ms of CPU.
	Free = 64 << 10
	// turn is how long interruptible work may hold a slot while others wait.
	turn = 10 * time.Millisecond
)

// Cores holds the slots of one process. It is safe for concurrent use.
type Cores struct {
	count       int
	slots, long *semaphore.Fair
}

// New creates one slot per core. It adds half as many (at least one) for Long, so that uninterruptible work
// never blocks the rest.
func New(cores int) *Cores {
	long := max(1, cores/2)
	return &Cores{count: cores, slots: semaphore.NewFair(cores, cores), long: semaphore.NewFair(long, long)}
}

// Busy returns the number of slots in use.
func (c *Cores) Busy() int { return c.slots.Held() + c.long.Held() }

type key struct{}

// work is the state of one request. Only one goroutine may use it at a time, but several may call leave at once.
type work struct {
	of    *Cores
	owner string
	held  atomic.Bool
	since time.Time // when the slot was taken
	spent int       // the bytes passed to Spend so far

	// used is the time in a slot that has not been charged yet. See flood.go.
	used   time.Duration
	exempt bool

	// These describe the current turn. See yield.go.
	flooding bool
	yielded  time.Duration
	resumed  time.Time
}

// Begin returns the context for a request by owner. The caller must call Leave when the request ends.
func Begin(ctx context.Context, of *Cores, owner string) context.Context {
	return context.WithValue(ctx, key{}, &work{of: of, owner: owner})
}

func workOf(ctx context.Context) *work {
	w, _ := ctx.Value(key{}).(*work)
	return w
}

// Spend accounts for n bytes of upcoming work. Once the total exceeds Free it waits for a slot, or returns
// semaphore.ErrNoSlot. A request that has a slot keeps it, so that it does not wait while holding large buffers.
func Spend(ctx context.Context, n int) error {
	w := workOf(ctx)
	if w == nil {
		return nil
	}

	w.yield()
	w.spent += n
	if w.spent <= Free || w.held.Load() {
		return nil
	}
	return w.step(ctx)
}

// GiveWay is like Step, but never takes a slot for a request that has none.
func GiveWay(ctx context.Context) error {
	if w := workOf(ctx); w != nil && w.held.Load() {
		return w.step(ctx)
	}
	return ctx.Err()
}

// Step replaces ctx.Err in long loops. It takes a slot if the request has none, and yields to waiting
// requests after each turn.
func Step(ctx context.Context) error {
	w := workOf(ctx)
	if w == nil {
		return ctx.Err()
	}
	return w.step(ctx)
}

// step makes sure that the request holds a slot. If its turn is over and others are waiting, it gives up the slot and
// queues again.
func (w *work) step(ctx context.Context) error {
	if err := ctx.Err(); err != nil && w.held.Load() {
		return err
	}

	w.yield()
	if w.held.Load() && (time.Since(w.since) < turn || !w.of.slots.Wanted()) {
		return nil
	}

	w.leave()
	if err := w.of.slots.Acquire(ctx, w.owner); err != nil {
		return err
	}

	w.since = time.Now()
	w.flooding = w.of.slots.Throttled(w.owner)
	w.yielded = 0
	w.held.Store(true)
	return nil
}

// Leave releases the request's slot, if any. Goroutines that the request waits for may call it at the same time, as
// they do when they ask several nodes.
func Leave(ctx context.Context) {
	if w := workOf(ctx); w != nil {
		w.leave()
	}
}

func (w *work) leave() {
	if w.held.CompareAndSwap(true, false) {
		w.used += time.Since(w.since)
		w.charge()
		w.of.slots.Release(w.owner)
	}
}

// Briefly runs work that may block, such as a write to a client. It holds a slot for at most one turn, and
// reports whether do finished in that time. If it returns an error, do was not called.
func Briefly(ctx context.Context, do func()) (inTime bool, err error) {
	w := workOf(ctx)
	if w == nil {
		do()
		return true, nil
	}

	if err := w.step(ctx); err != nil {
		return false, err
	}

	// Hand the slot to a timer, which releases it if do takes longer than a turn.
	w.held.Store(false)
	timer := time.AfterFunc(turn, func() { w.of.slots.Release(w.owner) })
	defer func() {
		inTime = timer.Stop()
		w.held.Store(inTime)
		if !inTime {
			w.used += turn
			w.charge()
		}
	}()
	do()
	return false, nil
}

// Long runs uninterruptible work that takes more than a turn, in a separate slot. If it returns semaphore.ErrNoSlot, do
// was not called.
func Long(ctx context.Context, do func()) error {
	w := workOf(ctx)
	if w == nil {
		do()
		return nil
	}

	w.leave()
	if err := w.of.long.Acquire(ctx, w.owner); err != nil {
		return err
	}
	defer w.of.long.Release(w.owner)

	do()
	return nil
}

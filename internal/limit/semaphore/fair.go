// Package semaphore shares a fixed number of slots fairly among named owners, such as callers or channels.
//
// It is for work that waits for its turn. For a resource that rejects instead of waiting, see package fairshare.
package semaphore

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// ErrNoSlot means that the context ended before a slot was free. It is returned with the context's error.
var ErrNoSlot = errors.New("timed out waiting for a free slot")

// Fair is a semaphore that serves owners round-robin, so that one token's requests cannot starve another's.
// It is safe for concurrent use.
type Fair struct {
	perOwner int // the most slots that one owner may hold
	mu       struct {
		sync.Mutex
		free      int
		held      map[string]int
		waiting   map[string]*list.List // of *waiter, the next one first; no list is empty
		pauseEnds map[string]time.Time  // of the throttled owners
		turns     []string              // the owners that wait, each once, the next one first
	}
}

type waiter struct {
	ready chan struct{} // closed under the lock when it gets a slot
	place *list.Element
}

// NewFair returns a semaphore with n slots, of which one owner may hold at most perOwner.
func NewFair(n, perOwner int) *Fair {
	f := &Fair{perOwner: perOwner}
	f.mu.free = n
	f.mu.held = map[string]int{}
	f.mu.waiting = map[string]*list.List{}
	f.mu.pauseEnds = map[string]time.Time{}
	return f
}

// Acquire waits for a slot behind the owner's other waiters, or returns ErrNoSlot when ctx ends. On success the caller must
// call Release.
func (f *Fair) Acquire(ctx context.Context, owner string) error {
	return f.acquire(ctx, owner, (*list.List).PushBack)
}

// AcquireNewestFirst is like Acquire, but waits ahead of the owner's other waiters. Owners still take turns.
//
// Use it for clients that give up unnoticed and try again. Once the wait in a first-in, first-out queue exceeds their
// timeout, it serves only those that have left, and their retries keep it that long. The price is that newer waiters can
// starve this one, so ctx must have a deadline.
func (f *Fair) AcquireNewestFirst(ctx context.Context, owner string) error {
	return f.acquire(ctx, owner, (*list.List).PushFront)
}

// pushFunc adds a waiter to one end of its owner's queue.
type pushFunc func(queue *list.List, waiter any) *list.Element

func (f *Fair) acquire(ctx context.Context, owner string, push pushFunc) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrNoSlot, err)
	}

	w := f.enqueue(owner, push)
	select {
	case <-w.ready:
		return nil
	case <-ctx.Done():
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	select {
	case <-w.ready: // the slot was granted just as the context ended
		f.releaseLocked(owner)
	default:
		f.forgetLocked(owner, w)
	}
	return fmt.Errorf("%w: %w", ErrNoSlot, ctx.Err())
}

// Release releases one of owner's slots.
func (f *Fair) Release(owner string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.releaseLocked(owner)
}

// Wanted reports whether any caller is waiting.
func (f *Fair) Wanted() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.mu.turns) > 0
}

// Waiting returns the number of owner's callers that wait.
func (f *Fair) Waiting(owner string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	if queue := f.mu.waiting[owner]; queue != nil {
		return queue.Len()
	}
	return 0
}

// Held returns the number of slots in use.
func (f *Fair) Held() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, held := range f.mu.held {
		n += held
	}
	return n
}

func (f *Fair) enqueue(owner string, push pushFunc) *waiter {
	w := &waiter{ready: make(chan struct{})}
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.mu.waiting[owner] == nil {
		f.mu.waiting[owner] = list.New()
		f.mu.turns = append(f.mu.turns, owner)
	}
	w.place = push(f.mu.waiting[owner], w)
	f.serveLocked()
	return w
}

func (f *Fair) releaseLocked(owner string) {
	f.mu.free++
	f.mu.held[owner]--
	if f.mu.held[owner] == 0 {
		delete(f.mu.held, owner)
	}
	f.serveLocked()
}

// serveLocked hands free slots to the next waiters.
func (f *Fair) serveLocked() {
	for f.mu.free > 0 {
		at := slices.IndexFunc(f.mu.turns, f.mayAcquireLocked)
		if at < 0 {
			return
		}

		owner := f.mu.turns[at]
		w := f.mu.waiting[owner].Front().Value.(*waiter)
		f.mu.turns = append(slices.Delete(f.mu.turns, at, at+1), owner)
		f.forgetLocked(owner, w)

		f.mu.free--
		f.mu.held[owner]++
		close(w.ready)
	}
}

// forgetLocked dequeues w, and removes its owner from turns if it has no other waiters.
func (f *Fair) forgetLocked(owner string, w *waiter) {
	queue := f.mu.waiting[owner]
	queue.Remove(w.place)
	if queue.Len() > 0 {
		return
	}

	delete(f.mu.waiting, owner)
	f.mu.turns = slices.DeleteFunc(f.mu.turns, func(x string) bool { return x == owner })
}

// Blocks reports whether a waiting request could proceed if owner left.
func (f *Fair) Blocks(owner string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.mu.turns, func(next string) bool { return next == owner || f.mu.held[next] < f.perOwner })
}

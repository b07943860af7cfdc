package cores

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// ErrNoSlot means that the context ended before a slot was free. It is returned with the context's error.
var ErrNoSlot = errors.New("timed out waiting for a free slot")

// Slots is a semaphore that serves owners round-robin, so that one token's requests cannot starve another's.
// It is safe for concurrent use.
type Slots struct {
	each int // the most that one owner holds
	mu   struct {
		sync.Mutex
		free    int
		held    map[string]int
		waiting map[string][]*waiter
		resting map[string]time.Time // flooding owners, and the end of their latest rest
		turns   []string             // the owners that wait, each once, the next one first
	}
}

type waiter struct{ ready chan struct{} } // closed under the lock when it gets a slot

// NewSlots returns n slots. One owner may hold at most each of them.
func NewSlots(n, each int) *Slots {
	p := &Slots{each: each}
	p.mu.free, p.mu.held, p.mu.waiting = n, map[string]int{}, map[string][]*waiter{}
	p.mu.resting = map[string]time.Time{}
	return p
}

// Enter waits for a slot, or returns ErrNoSlot when ctx ends. On success the caller must call Leave.
func (p *Slots) Enter(ctx context.Context, owner string) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrNoSlot, err)
	}
	w := p.enqueue(owner)
	select {
	case <-w.ready:
		return nil
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-w.ready: // at the same moment
		p.leaveLocked(owner)
	default:
		p.forgetLocked(owner, w)
	}
	return fmt.Errorf("%w: %w", ErrNoSlot, ctx.Err())
}

// Leave releases one of owner's slots.
func (p *Slots) Leave(owner string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.leaveLocked(owner)
}

// Wanted reports whether any caller is waiting.
func (p *Slots) Wanted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.turns) > 0
}

// Held returns the number of slots in use.
func (p *Slots) Held() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, held := range p.mu.held {
		n += held
	}
	return n
}

func (p *Slots) enqueue(owner string) *waiter {
	w := &waiter{ready: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.waiting[owner]) == 0 {
		p.mu.turns = append(p.mu.turns, owner)
	}
	p.mu.waiting[owner] = append(p.mu.waiting[owner], w)
	p.serveLocked()
	return w
}

func (p *Slots) leaveLocked(owner string) {
	p.mu.free++
	if p.mu.held[owner]--; p.mu.held[owner] == 0 {
		delete(p.mu.held, owner)
	}
	p.serveLocked()
}

// serveLocked hands free slots to the next waiters.
func (p *Slots) serveLocked() {
	for p.mu.free > 0 {
		at := slices.IndexFunc(p.mu.turns, p.mayEnterLocked)
		if at < 0 {
			return
		}
		owner := p.mu.turns[at]
		w := p.mu.waiting[owner][0]
		p.mu.turns = append(slices.Delete(p.mu.turns, at, at+1), owner)
		p.forgetLocked(owner, w)
		p.mu.free--
		p.mu.held[owner]++
		close(w.ready)
	}
}

// forgetLocked dequeues w, and removes its owner from turns if it has no other waiters.
func (p *Slots) forgetLocked(owner string, w *waiter) {
	left := p.mu.waiting[owner]
	if left[0] == w {
		left = left[1:]
	} else {
		left = slices.DeleteFunc(left, func(x *waiter) bool { return x == w })
	}
	if p.mu.waiting[owner] = left; len(left) > 0 {
		return
	}
	delete(p.mu.waiting, owner)
	p.mu.turns = slices.DeleteFunc(p.mu.turns, func(x string) bool { return x == owner })
}

// Blocks reports whether a waiting request could proceed if owner left.
func (p *Slots) Blocks(owner string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.mu.turns, func(next string) bool { return next == owner || p.mu.held[next] < p.each })
}

package cores

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// ErrNoPlace: the context ended before there was a place. The error wraps that of the context, too.
var ErrNoPlace = errors.New("no place was free in time")

// Places bounds how many do something at once. Those who wait are served in turn, one of each owner after the other, so that the many requests of
// one token do not keep those of another waiting. It is safe for concurrent use.
type Places struct {
	each int // the most that one owner holds
	mu   struct {
		sync.Mutex
		free    int
		held    map[string]int
		waiting map[string][]*waiter
		turns   []string // the owners that wait, each once, the next one first
	}
}

type waiter struct{ ready chan struct{} } // closed, under the lock, when the place is its

// NewPlaces makes n places, of which one owner holds at most each.
func NewPlaces(n, each int) *Places {
	p := &Places{each: each}
	p.mu.free, p.mu.held, p.mu.waiting = n, map[string]int{}, map[string][]*waiter{}
	return p
}

// Enter waits for a place until ctx ends; then the error is ErrNoPlace. Whoever entered must leave.
func (p *Places) Enter(ctx context.Context, owner string) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrNoPlace, err)
	}
	w := p.line(owner)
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
	return fmt.Errorf("%w: %w", ErrNoPlace, ctx.Err())
}

// Leave gives a place back that owner holds.
func (p *Places) Leave(owner string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.leaveLocked(owner)
}

// Wanted tells whether anybody waits.
func (p *Places) Wanted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.turns) > 0
}

// Held is how many places are taken.
func (p *Places) Held() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, held := range p.mu.held {
		n += held
	}
	return n
}

func (p *Places) line(owner string) *waiter {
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

func (p *Places) leaveLocked(owner string) {
	p.mu.free++
	if p.mu.held[owner]--; p.mu.held[owner] == 0 {
		delete(p.mu.held, owner)
	}
	p.serveLocked()
}

// serveLocked gives free places to those whose turn it is.
func (p *Places) serveLocked() {
	for p.mu.free > 0 {
		at := slices.IndexFunc(p.mu.turns, func(owner string) bool { return p.mu.held[owner] < p.each })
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

// forgetLocked takes w from the line, and its owner from the turns when nobody else waits for that one.
func (p *Places) forgetLocked(owner string, w *waiter) {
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
func (p *Places) Blocks(owner string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.mu.turns, func(next string) bool { return next == owner || p.mu.held[next] < p.each })
}

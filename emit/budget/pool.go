package budget

import (
	"container/list"
	"sync"

	"penstock/internal/limit/fairshare"
)

// Pool is the memory for one use. It is safe for concurrent use.
//
// An account asks with Grow for memory that it can do without, and with Acquire for memory that it needs to make any
// progress. Acquire always succeeds in the end, whatever the size, because one account at a time may overdraw the pool.
type Pool struct {
	limit int

	mu        sync.Mutex
	used      int       // by all accounts except the overdrawn one
	overdrawn *Account  // or nil
	waiting   list.List // of *Account, oldest first
}

// NewPool returns an unused Pool.
func NewPool(limit int) *Pool { return &Pool{limit: limit} }

// Limit returns the size of the pool.
func (p *Pool) Limit() int { return p.limit }

// Used returns the memory that all accounts hold.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.overdrawn != nil {
		return p.used + p.overdrawn.held
	}
	return p.used
}

// Account is what one emitter holds of a Pool. Only one goroutine may use it, and its last call must be Set(0).
type Account struct {
	pool    *Pool
	granted chan<- struct{}

	// synced is a copy of held that lets most calls skip the lock. It is unknown while the pool may change held.
	synced int

	// The pool's mutex guards these fields.
	held   int
	place  *list.Element // in pool.waiting, or nil
	wanted int           // while it waits
}

const unknown = -1

// Open returns an empty account. When a wait in Acquire ends, the pool sends to granted without blocking, so the channel
// needs a buffer. It may be nil for an account that never calls Acquire.
func (p *Pool) Open(granted chan<- struct{}) *Account { return &Account{pool: p, granted: granted} }

// Grow reports whether the account may hold total, and if so raises it to that. It acts as if the pool had only the given
// percentage of its size, which leaves the rest to more urgent requests.
func (a *Account) Grow(total, percent int) bool {
	if total <= a.synced {
		return true
	}

	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.overdrawn == a || !p.fits(a, total, percent) {
		return false
	}
	p.resize(a, total)
	a.synced = total
	return true
}

// Acquire reports whether the account, which must have nothing in use, holds at least total. If not, it waits in line
// until the next call of Set. The caller should ask again after a signal on its channel.
//
// A request that fits passes those in line, so that small batches never wait behind large ones.
func (a *Account) Acquire(total int) bool {
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()

	if total <= a.held || p.grant(a, total) {
		p.leaveLine(a)
		a.synced = a.held
		return true
	}

	// A waiter holds nothing, so that waiters cannot block each other.
	p.resize(a, 0)
	if a.place == nil {
		a.place = p.waiting.PushBack(a)
		a.wanted = 0
	}
	a.wanted = max(a.wanted, total)
	a.synced = unknown
	p.serveLine()
	return false
}

// Set makes the account hold total, even if the pool has no room, and ends its wait.
func (a *Account) Set(total int) {
	if total == a.synced {
		return
	}

	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()

	p.leaveLine(a)
	p.resize(a, total)
	a.synced = total
	p.serveLine()
}

func (p *Pool) fits(a *Account, total, percent int) bool {
	limit := int64(p.limit) * int64(percent) / 100

	// The reserve is larger than usual, because hundreds of emitters may want their share at the same moment.
	use := fairshare.Use{Limit: limit, Reserve: limit / 4, Used: int64(p.used), Own: int64(a.held)}
	return use.Fits(int64(total - a.held))
}

// grant raises the account to total if that fits, or if the account can overdraw the pool.
func (p *Pool) grant(a *Account, total int) bool {
	if p.overdrawn != a && !p.fits(a, total, 100) {
		if p.overdrawn != nil {
			return false
		}
		p.used -= a.held
		p.overdrawn = a
	}

	p.resize(a, total)
	return true
}

func (p *Pool) resize(a *Account, total int) {
	switch {
	case p.overdrawn != a:
		p.used += total - a.held
	case total == 0:
		p.overdrawn = nil
	}
	a.held = total
}

// serveLine grants memory to the oldest waiters, as far as it goes.
func (p *Pool) serveLine() {
	for p.waiting.Len() > 0 {
		next := p.waiting.Front().Value.(*Account)
		if !p.grant(next, next.wanted) {
			return
		}

		p.leaveLine(next)
		select {
		case next.granted <- struct{}{}:
		default:
		}
	}
}

func (p *Pool) leaveLine(a *Account) {
	if a.place != nil {
		p.waiting.Remove(a.place)
		a.place = nil
	}
}

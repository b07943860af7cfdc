// Package unauthenticated limits the CPU that callers without a credential can use on the HTTP port.
//
// A node must do some work before it knows its caller: the handshake, the header and, for a webhook, the body. Each
// connection pays for this work from a shared Budget at fixed prices, and is refunded once its request is authenticated, so
// honest callers never exhaust the budget. When unauthenticated callers exhaust it, addresses take turns.
//
// The package rejects nothing by itself. It only delays, for at most maxWait at a time.
package unauthenticated

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/internal/limit/semaphore"
	"penstock/internal/loop"
)

const (
	coreDivisor = 8                      // unauthenticated callers get 1/coreDivisor of the cores
	burst       = 500 * time.Millisecond // the budget saves up its income for this long
	maxWait     = 5 * time.Second        // for one turn
	maxKnown    = 4096                   // addresses that a queue remembers
)

// Budget is the CPU time for all unauthenticated callers of one port. It is safe for concurrent use.
type Budget struct {
	cores time.Duration

	// An address waits in the first queue that has it. The queues take turns, so a flood from thousands of new addresses
	// leaves a third of the budget each to honest senders and to health probes.
	proven  queue // addresses that have authenticated before
	regular queue // addresses that have connected while there was no flood
	others  *semaphore.Fair

	waited  atomic.Int64
	charged atomic.Int64

	mu sync.Mutex
	// paidUntil is when the income will have covered all payments. It is in the past while the budget has savings.
	paidUntil time.Time
	// streak is the sum of the payments since giveWay last yielded. Refunds do not lower it, because an unauthenticated
	// caller can time them.
	streak time.Duration
}

// queue lets a set of remembered addresses take turns.
type queue struct {
	*semaphore.Fair
	addresses *lru.Cache[string, struct{}]
}

func newQueue() queue {
	addresses, _ := lru.New[string, struct{}](maxKnown) // fails only for a size below 1
	return queue{semaphore.NewFair(1, 1), addresses}
}

// NewBudget returns the budget of a node with n cores.
func NewBudget(n int) *Budget {
	return &Budget{cores: time.Duration(n), proven: newQueue(), regular: newQueue(), others: semaphore.NewFair(1, 1)}
}

// Waited returns the sum of all waits for a turn.
func (b *Budget) Waited() time.Duration { return time.Duration(b.waited.Load()) }

// Charged returns the sum of the prices of all ended requests and connections, without what was given back.
func (b *Budget) Charged() time.Duration { return time.Duration(b.charged.Load()) }

// Flooded reports whether over half of the budget's savings are used up.
func (b *Budget) Flooded() bool { return b.book(0) >= -burst/2 }

// take waits for the address's turn, and then until the budget covers cost. New connections queue separately from the
// existing connections of their address, because behind a proxy a flood and honest callers share one address.
func (b *Budget) take(ctx context.Context, address string, isNew bool, cost time.Duration) error {
	turns, owner := b.queueOf(address), address
	acquire := turns.Acquire
	if isNew {
		owner += " new"

		// The newest caller is the most likely to be still there. One that has left never authenticates, so its handshake
		// is never refunded, and serving the oldest first could keep the budget empty forever.
		acquire = turns.AcquireNewestFirst
	}

	began := time.Now()
	defer func() { b.waited.Add(int64(time.Since(began))) }()

	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if err := acquire(ctx, owner); err != nil {
		return fmt.Errorf("wait for the CPU quota of callers without a credential: %w", err)
	}
	defer turns.Release(owner)

	switch wait := b.book(cost); {
	case wait > 0:
		loop.Sleep(ctx, wait)
	case wait < -burst/2 && isNew:
		b.regular.addresses.Add(address, struct{}{})
	}
	b.giveWay(cost)
	return nil
}

// giveWay lets the node's other goroutines run, once for each maxTurn of payments. The caller holds its turn, so
// the unauthenticated callers behind it stay parked.
//
// Prices alone do not protect Raft's heartbeats. No unauthenticated caller sleeps while the budget has savings, and a
// slow or shared machine may never use the savings up. Hundreds of connections would then be ready to run, each for 10 ms.
func (b *Budget) giveWay(cost time.Duration) {
	b.mu.Lock()
	b.streak += cost
	due := b.streak >= maxTurn
	if due {
		b.streak = 0
	}
	b.mu.Unlock()

	if due {
		runtime.Gosched()
	}
}

func (b *Budget) queueOf(address string) *semaphore.Fair {
	for _, q := range []queue{b.proven, b.regular} {
		if q.addresses.Contains(address) {
			return q.Fair
		}
	}
	return b.others
}

// book takes cost from the budget, or gives it back if it is negative. It returns the time until the cost is covered.
func (b *Budget) book(cost time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	now := time.Now()
	if full := now.Add(-burst); b.paidUntil.Before(full) {
		b.paidUntil = full
	}

	b.paidUntil = b.paidUntil.Add(cost * coreDivisor / b.cores)
	return b.paidUntil.Sub(now)
}

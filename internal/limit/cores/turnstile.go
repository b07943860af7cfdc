package cores

import (
	"runtime"
	"sync/atomic"
)

// loopsPerCore is how many loops pass a Turnstile in one round, for each core.
const loopsPerCore = 4

// Turnstile keeps many background loops that wake together from filling Go's run queue, where heartbeats and producers'
// requests would wait behind all of them. It is safe for concurrent use.
//
// A slot cannot bound an emitter's work, because most of it happens in other goroutines, such as those of net/http, between
// waits for the network. So a Turnstile limits how fast that work starts. It lets a few loops pass in each round, and the
// last of them goes to the back of the run queue before it opens the next round. That takes no time on an idle node. On a
// busy one, the other loops stay parked until the work that was already started has had its turn.
//
// A loop holds nothing once it has passed, so it cannot delay the others by waiting.
type Turnstile struct {
	places chan struct{} // has an element for each loop that has passed in this round
	passed atomic.Uint64 // in all rounds
	round  atomic.Uint64 // from 1, so that the zero Ticket is never valid
}

// Ticket records the round in which a loop last passed. Each loop has its own, and begins with the zero value.
type Ticket struct{ round uint64 }

// NewTurnstile returns the Turnstile of a process with the given number of cores.
func NewTurnstile(cores int) *Turnstile {
	t := &Turnstile{places: make(chan struct{}, loopsPerCore*cores)}
	t.round.Store(1)
	return t
}

// Pass waits for a place in a round, in order of arrival. The wait depends only on Go's scheduler, so it needs no deadline.
// A nil Turnstile lets every loop pass.
func (t *Turnstile) Pass(ticket *Ticket) {
	// A loop counts once in a round, so a few busy loops never fill one, and pay nothing.
	if t == nil || ticket.round == t.round.Load() {
		return
	}

	t.places <- struct{}{}
	if isLast := t.passed.Add(1)%uint64(cap(t.places)) == 0; isLast {
		runtime.Gosched()
		t.openNextRound()
	}
	ticket.round = t.round.Load()
}

func (t *Turnstile) openNextRound() {
	t.round.Add(1)
	for range cap(t.places) {
		<-t.places
	}
}

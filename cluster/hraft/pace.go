package hraft

import (
	"io"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// paceChunk limits one request to a joining node. The node syncs that much at once, which delays
	// producers on a shared disk, link or CPU.
	paceChunk = 512 << 10

	paceMin   = 8 << 20 // bytes per second; guarantees that a join finishes
	paceMax   = 1 << 30
	paceFirst = 16 << 20
	paceStep  = 256 << 10 // added to the rate after an interval with normal commit latency

	paceInterval = 100 * time.Millisecond // between adjustments of the rate
	paceIdle     = time.Second            // commits count as undisturbed this long after a paced request
	paceSlack    = 250 * time.Microsecond // added to the 25 % tolerance
	paceGuess    = 10 * time.Millisecond  // the assumed normal commit latency until one has been measured
)

// Pacer limits a leader's traffic to joining nodes to protect ingest latency
// (docs/internals/decisions.md#a-fixed-join-rate). Joining nodes do not vote, so no commit waits
// for them. The rate halves while commits take 25 % longer than usual, and grows by a step otherwise. It doubles while
// there are no commits. Pacer is safe for concurrent use.
//
// Invariant: each joining node gets at least paceMin and at least twice the log's growth, so every join
// ends.
type Pacer struct {
	mu struct {
		sync.Mutex
		rate  float64              // bytes a second
		next  time.Time            // when the next request may go
		sent  time.Time            // when the last one went
		peers map[string]time.Time // the last request to each joiner; those within paceIdle share the rate

		baseline time.Duration // commit latency without a transfer, or 0 if unknown
		growth   float64       // bytes a second that the log grows by

		// These fields sum up the commits since the last adjustment.
		adjustedAt time.Time
		took       time.Duration
		number     int
		bytes      int

		open  int       // entries that have begun and not ended
		moved time.Time // when an entry last ended, or when the first open one began
	}
}

func newPacer() *Pacer {
	p := &Pacer{}
	p.mu.rate = paceFirst
	p.mu.peers = map[string]time.Time{}
	return p
}

// Reset forgets entries of an earlier term, which may never end (hashicorp/raft#498).
func (p *Pacer) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.open = 0
}

// Began records that the leader has proposed an entry.
func (p *Pacer) Began() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.open++
	if p.mu.open == 1 {
		p.mu.moved = time.Now()
	}
}

// Ended records the size, latency and result of a proposed entry.
func (p *Pacer) Ended(bytes int, took time.Duration, committed bool) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	// An entry from an earlier term may end after Reset has cleared the count.
	p.mu.open = max(0, p.mu.open-1)
	p.mu.moved = now
	if !committed {
		return
	}

	if now.Sub(p.mu.sent) > paceIdle {
		p.mu.baseline = blend(p.mu.baseline, took, 32)
	}
	p.mu.took += took
	p.mu.number++
	p.mu.bytes += bytes
	p.adjustLocked(now)
}

// blend is a moving mean over about n values.
func blend(mean, v time.Duration, n int) time.Duration {
	if mean == 0 {
		return v
	}
	return mean + (v-mean)/time.Duration(n)
}

// adjustLocked sets the rate according to the commits since the last adjustment.
func (p *Pacer) adjustLocked(now time.Time) {
	since := now.Sub(p.mu.adjustedAt)
	if since < paceInterval {
		return
	}

	took, number, bytes := p.mu.took, p.mu.number, p.mu.bytes
	p.mu.adjustedAt = now
	p.mu.took = 0
	p.mu.number = 0
	p.mu.bytes = 0
	p.mu.growth += (float64(bytes)/since.Seconds() - p.mu.growth) / 8

	if now.Sub(p.mu.sent) > paceIdle {
		return
	}

	idle := now.Sub(p.mu.moved)
	if number == 0 {
		switch {
		case p.mu.open > 0 && idle > p.latencyLimitLocked():
			p.mu.rate /= 2
		case p.mu.open == 0 && idle > paceIdle:
			p.mu.rate *= 2
		}
	} else if mean := took / time.Duration(number); mean > p.undisturbedLocked(mean) {
		p.mu.rate /= 2
	} else {
		p.mu.rate += paceStep
	}

	joiners := float64(max(1, p.joinersLocked(now)))
	p.mu.rate = min(max(p.mu.rate, joiners*paceMin, joiners*2*p.mu.growth), paceMax)
}

// joinersLocked returns the number of nodes that have recently been sent a paced request.
func (p *Pacer) joinersLocked(now time.Time) int {
	maps.DeleteFunc(p.mu.peers, func(_ string, sent time.Time) bool { return now.Sub(sent) > paceIdle })
	return len(p.mu.peers)
}

// undisturbedLocked returns the highest mean commit latency that counts as normal. It also lowers the baseline towards
// mean, so that a leader elected during a transfer learns from its fastest commits.
func (p *Pacer) undisturbedLocked(mean time.Duration) time.Duration {
	if p.mu.baseline == 0 {
		p.mu.baseline = paceGuess
	}
	if mean < p.mu.baseline {
		p.mu.baseline = blend(p.mu.baseline, mean, 32)
	}
	return p.latencyLimitLocked()
}

func (p *Pacer) latencyLimitLocked() time.Duration {
	if p.mu.baseline == 0 {
		return paceGuess
	}
	return p.mu.baseline*5/4 + paceSlack
}

// wait holds a request of that many bytes back until it may go, or done is closed.
func (p *Pacer) wait(peer string, bytes int, done <-chan struct{}) {
	now := time.Now()
	p.mu.Lock()
	p.mu.sent = now
	p.mu.peers[peer] = now
	p.adjustLocked(now)

	at := p.mu.next
	if at.Before(now) {
		at = now
	}
	p.mu.next = at.Add(time.Duration(float64(bytes) / p.mu.rate * float64(time.Second)))
	p.mu.Unlock()

	if at == now {
		return
	}
	timer := time.NewTimer(at.Sub(now))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-done:
	}
}

// paced shortens a request for a joiner to one chunk and delays it, if all its entries are committed. Uncommitted
// entries are sent at once, so a joiner stays up to date once it has caught up.
func (t *Transport) paced(peer string, args *raft.AppendEntriesRequest) {
	if len(args.Entries) == 0 || !t.node.IsLearner(peer) {
		return
	}

	n := fitting(args.Entries, paceChunk)
	if args.Entries[n-1].Index > args.LeaderCommitIndex {
		return
	}

	args.Entries = args.Entries[:n]
	t.Pace.wait(peer, sizeOf(args.Entries), t.done)
}

// fitting returns how many of the leading entries fit into bound bytes. The first entry always counts as fitting.
func fitting(entries []*raft.Log, bound int) int {
	total := 0
	for i, e := range entries {
		total += entrySize(e)
		if total > bound && i > 0 {
			return i
		}
	}
	return len(entries)
}

func sizeOf(entries []*raft.Log) (total int) {
	for _, e := range entries {
		total += entrySize(e)
	}
	return total
}

func entrySize(e *raft.Log) int {
	left, _ := stubOf(e)
	return len(e.Data) + left + 64
}

// pacedReader limits the rate at which a snapshot is sent to a joining node.
type pacedReader struct {
	io.Reader
	pace *Pacer
	peer string
	done <-chan struct{}
}

func (r *pacedReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b[:min(len(b), paceChunk)])
	if n > 0 {
		r.pace.wait(r.peer, n, r.done)
	}
	return n, err
}

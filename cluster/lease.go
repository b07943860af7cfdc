package cluster

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// The log says which node owns an emitter, but that alone cannot keep two nodes from running it. A node that is cut off
// doesn't learn that its emitters have moved, and the leader cannot tell it from a dead one. Asking the leader before every
// attempt would cost a round trip each time. So a node may send only while it holds a lease, which covers all its emitters,
// and the leader takes emitters from a silent node only after that lease has run out. That is why moveAfter in
// node/dispatch/owner (5 s) must exceed LeaseTTL (4 s).
//
// The invariant is that a lease ends on its holder before the leader considers it ended. No clocks are compared for this:
//
//   - The node counts LeaseTTL from before it sent its request (renew), and the leader counts from after the request
//     arrived (serveLease). Both use their own monotonic clock.
//   - A leader grants a lease only after a majority has confirmed that it still leads. A new leader does not know the grants
//     of its predecessor, so it moves nothing for a whole lease plus leaseMargin (Owners).
//   - A node whose lease has lapsed gets a new one only after it has applied every move (serveLease and mayReturn). It then
//     knows which emitters it has lost.
//
// The lease limits when an attempt may start, and guarantees no more than that:
//
//   - An attempt that has passed the check is not recalled. A slow request, or one from a process that froze just after the
//     check, can reach the destination while the next owner is sending.
//   - A node that is cut off keeps sending until its lease ends. It cannot commit the outcomes, so the next owner repeats
//     those deliveries.
//   - The monotonic clocks must run at nearly the same rate. One that stands still, as in a suspended machine, prolongs a
//     lease.
//   - An assignment can commit while the former owner holds a lease: if the leader forces an overdue handover, or if a
//     proposal that timed out commits after all. Both nodes can then start attempts until the former owner learns of the
//     move.
//
// In all these cases the destination may see duplicates, which carry the same ids. An at-most-once event is not repeated,
// but one that the next owner counts as lost may still arrive, even after newer ones. The replicated state stays correct,
// because the epoch fence rejects the outcomes of a former owner (fsm/owners.go).

// Lease is the owner lease, which gives this node the right to run the emitters it owns
// (docs/internals/design/delivery.md#emitter-owners). It is measured on the monotonic clock, starting before the node requested
// it. A node whose lease has lapsed pauses, keeps its epochs, and resumes when the lease is renewed.
type Lease interface {
	// Valid reports whether the lease holds now.
	Valid() bool
	// Lost returns a channel that is closed once the lease does not hold. Call it again after a renewal.
	Lost() <-chan struct{}
	// Held returns a channel that is closed once the lease holds. Call it again after a loss.
	Held() <-chan struct{}
}

type ownerLease struct {
	now func() time.Time

	mu    sync.Mutex
	until time.Time
	lost  chan struct{} // open while the lease holds
	held  chan struct{} // open while it does not
	timer *time.Timer
}

func newOwnerLease(now func() time.Time) *ownerLease {
	l := &ownerLease{now: now, lost: make(chan struct{}), held: make(chan struct{})}
	close(l.lost)
	return l
}

func (l *ownerLease) Valid() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now().Before(l.until)
}

func (l *ownerLease) Lost() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lapseLocked()
	return l.lost
}

func (l *ownerLease) Held() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lapseLocked()
	return l.held
}

// extend makes the lease hold until the given time, and reports whether that revived a lapsed lease. It ignores a time that
// has already passed, or that would shorten the lease.
func (l *ownerLease) extend(until time.Time) (gained bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := l.now()
	l.lapseAtLocked(now)
	if !until.After(now) || until.Before(l.until) {
		return false
	}

	gained = !now.Before(l.until)
	l.until = until
	if gained {
		l.lost = make(chan struct{})
		close(l.held)
	}

	if l.timer != nil {
		l.timer.Stop()
	}

	// The timer only wakes those who wait on Lost. Valid reads the clock itself, so a late timer cannot prolong the lease.
	l.timer = time.AfterFunc(until.Sub(now), func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.lapseLocked()
	})
	return gained
}

// lapseLocked closes the lost channel if the lease has expired.
func (l *ownerLease) lapseLocked() { l.lapseAtLocked(l.now()) }

func (l *ownerLease) lapseAtLocked(now time.Time) {
	if now.Before(l.until) {
		return
	}
	select {
	case <-l.lost:
	default:
		close(l.lost)
		l.held = make(chan struct{})
	}
}

// logChanges logs each loss of the lease and the renewal after it, until ctx ends.
func (l *ownerLease) logChanges(ctx context.Context, log *slog.Logger) {
	await := func(signal <-chan struct{}) bool {
		select {
		case <-signal:
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}

	await(l.Held())
	for await(l.Lost()) {
		log.Warn("lease lost; this node's emitters and sources are paused")
		if await(l.Held()) {
			log.Info("lease renewed; this node's emitters and sources resume")
		}
	}
}

// drop ends the lease now.
func (l *ownerLease) drop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer != nil {
		l.timer.Stop()
	}
	l.until = time.Time{}
	l.lapseLocked()
}

// grants records the leases that the leader has granted in one term. It also tracks the rounds of emitter placement, each
// of which starts with a call of Owners that allows moves.
type grants struct {
	mu    sync.Mutex
	until map[string]time.Time
	asked map[string]time.Time

	// placementStarted is set by the first round. From then on, a node whose lease lapsed waits in returning until the next
	// round clears it.
	placementStarted bool
	returning        map[string]time.Time // when each node was cleared, or zero if it is still waiting
	misses           map[string]int       // how often in a row each follower has asked too late after being cleared
	leader           string

	// votes marks the nodes that got their last lease as voters. A demoted or removed node keeps that lease, and its
	// emitters, until the lease expires.
	votes map[string]bool

	rounds uint64            // the number of rounds that have started
	after  map[string]uint64 // the first round in which a former voter may have a lease again
}

func newGrants(leader string) *grants {
	return &grants{
		leader:    leader,
		misses:    map[string]int{},
		until:     map[string]time.Time{},
		asked:     map[string]time.Time{},
		returning: map[string]time.Time{},
		votes:     map[string]bool{},
		after:     map[string]uint64{},
	}
}

const (
	// clearedFor is how long a cleared node may take to ask again.
	clearedFor = time.Second

	// Clearing a node keeps its emitters from moving, so a follower whose requests always take longer than clearedFor would
	// hold them without ever getting a lease. After maxMisses it is not cleared for missPause, which is long enough for them
	// to move.
	maxMisses = 3
	missPause = 7 * time.Second
)

// mayReturn reports whether a node whose lease lapsed may get a new one. It must wait for the next placement round, because
// the current one may have decided to move its emitters, and a move that is not yet committed is missing from OwnersIndex.
// So the node's first request only puts it on the list, startRound clears it, and a request soon after that succeeds.
func (g *grants) mayReturn(id string, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	cleared, waits := g.returning[id]
	switch {
	case !g.placementStarted:
		return true
	case waits && !cleared.IsZero() && now.Sub(cleared) < clearedFor:
		delete(g.returning, id)
		delete(g.misses, id)
		return true
	case !waits || !cleared.IsZero():
		g.returning[id] = time.Time{}
		if waits && id != g.leader {
			g.misses[id]++
		}
	}
	return false
}

// startRound starts a round of placement, and clears the nodes that are waiting to return.
func (g *grants) startRound(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.placementStarted = true
	g.rounds++
	for id, cleared := range g.returning {
		paused := g.misses[id] >= maxMisses && now.Sub(g.asked[id]) < missPause
		if cleared.IsZero() && !paused {
			g.returning[id] = now

			// The node no longer counts as silent, so its emitters stay while it fetches its lease.
			g.asked[id] = now
		}
	}
}

// withoutVote reports whether a nonvoter may have a lease, which it needs only for readiness. Its last lease as a voter
// must have expired, and two placement rounds must have started since, because the first one reassigns its emitters.
func (g *grants) withoutVote(id string, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	switch {
	case g.votes[id] && now.Before(g.until[id]):
		return false
	case g.votes[id]:
		g.votes[id] = false
		g.after[id] = g.rounds + 2
	}
	return g.rounds >= g.after[id]
}

// outlasts returns the former voters whose last lease as a voter has not expired.
func (g *grants) outlasts(voters map[string]bool, now time.Time) []string {
	g.mu.Lock()
	defer g.mu.Unlock()

	var out []string
	for id, until := range g.until {
		if g.votes[id] && !voters[id] && now.Before(until) {
			out = append(out, id)
		}
	}
	return out
}

func (g *grants) grant(id string, votes bool, now time.Time, ttl time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.votes[id] = votes
	g.until[id] = now.Add(ttl)
	g.asked[id] = now
}

// state reports whether id may hold a lease, and the time since it was last granted one or cleared to return. For a node that
// has been neither, the time counts from since, the start of the term.
func (g *grants) state(id string, now, since time.Time) (live bool, silent time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()

	last := since
	if t, ok := g.asked[id]; ok {
		last = t
	}
	return now.Before(g.until[id]), now.Sub(last)
}

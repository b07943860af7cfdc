package emit

import (
	"container/heap"
	"container/list"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// pull is the mode of a queue. It sends nothing: an attempt begins when a worker receives an event (pullserve.go).
//
// A lease is a failed attempt that is committed in advance, with the lease's length as its wait. So a leased event needs
// no goroutine and no payload, stays at the head of its lane, and reaches the next Run as a Prior.
//
//	blocked ──> ready ──receive──> leased ──acknowledge──> acknowledged
//	             ^ ^                 │ the lease ends
//	             │ └─ attempts left ─┴──> spent ──> dead letter, redrive or lost (pullspent.go)
//	             └──── operator ──── parked <─┘
//
// With order, a receive may also lease blocked messages, and they are blocked again afterwards (pullgroups.go).
// A message with an obstacle is spent without a receive.
// A message that is blocked, ready or parked can expire (expiry.go).
//
// Invariant: a worker gets its response only after the commit, and a lease does not end before that.
type pull struct {
	run *runner
	cfg *Config

	messages map[uint64]*message // by sequence number
	counts   [messageStates]int

	// The ready messages. The two lists take turns, so that neither failing events nor a backlog starve the other.
	fresh, returned list.List
	freshIsNext     bool
	leases          leaseHeap
	inherited       inheritedLeases // zero without order
	toGiveUp        fifo[*message]
	giveUpAt        time.Time // not before

	unblocked  fifo[*trackedBatch] // freed by their lanes since the last start
	parkedList []*trackedBatch     // wait for an operator, in the order of their parking
	toUnpark   fifo[*trackedBatch] // an operator has asked for them since the last start
	wakeAt     time.Time           // zero if no timer is needed

	calls    []*call                  // wait for the reader
	watchers map[string]chan struct{} // by node
	pace     *rate.Limiter
	rows     int // leases that may begin before QueueDeps.MayLease is asked again

	often                map[uint64]*message // received OftenReceived times or more
	lastReceive, lastAck time.Time
	giveUpFailure        *delivery.Attempt // why spent events cannot leave
	gaugesDue            bool

	firstReceives, repeatedReceives uint64
	lastRepeated                    event.Position
}

// message is a batch of a queue, which is always one event.
type message struct {
	*trackedBatch
	position event.Position
	state    messageState
	since    time.Time     // when it became due, by the cluster's clock
	firstDue time.Time     // the end of its delay, or else its acceptance
	listed   *list.Element // while it is ready
	excused  uint32        // those of its attempts that do not count

	// obstacle is set if no worker can receive the event under the present spec.
	obstacle *Obstacle

	// These describe its latest lease.
	received    time.Time
	reason      string
	length      time.Duration
	ends        time.Time // local clock
	uncommitted int       // changes
	index       int       // in leases, or -1
}

type messageState uint8

const (
	blocked messageState = iota // by an earlier event of its key, or by the lease of a later one
	ready
	leased
	acknowledged // but not committed yet
	spent        // it gets no further receive, and is on its way out
	parked
	expired // but its discard is not committed yet
	messageStates
)

const (
	// The queue keeps readyAhead fresh events ready, or readyBytes if they are large, so that a few dozen receives need not
	// wait for the reader.
	readyAhead = 256
	readyBytes = 4 << 20
	// paceBurst is the part of the emitter's rate that workers may take at once.
	paceBurst = 100 * time.Millisecond
)

func newPull(r *runner) *pull {
	every := r.cfg.Emitter.Rate.Interval()
	return &pull{
		run:      r,
		cfg:      &r.cfg,
		messages: map[uint64]*message{},
		often:    map[uint64]*message{},
		watchers: map[string]chan struct{}{},
		pace:     rate.NewLimiter(rate.Every(every), max(1, int(paceBurst/max(every, 1)))),
	}
}

func (p *pull) mustRead() bool {
	return slices.ContainsFunc(p.calls, p.unread) || (p.unreadLeases() && p.leaseIsOver(time.Now()))
}

func (p *pull) leaseIsOver(now time.Time) bool {
	return len(p.leases) > 0 && !p.leases[0].ends.After(now)
}

// wantsMore reads past a long run of blocked events only once workers are busy with what blocks them and have little else
// to do.
func (p *pull) wantsMore() bool {
	n := p.fresh.Len()
	enoughBytes := p.run.memory.loaded >= readyBytes || p.run.memory.enoughAhead(n)
	if n >= readyAhead || (n >= MaxReceive && enoughBytes) {
		return false
	}
	return p.counts[blocked] < modestCapacity/2 || (p.fresh.Len() < MaxReceive && p.deferred() > 0)
}

// mayBeStuck is always true. A queue cannot tell a slow key from a stuck one, because it reads on before a worker has tried
// the head.
func (*pull) mayBeStuck(*trackedBatch) bool { return true }

// throttledUntil never reports a limit, because workers cannot rate-limit a key.
func (*pull) throttledUntil(uint64) (time.Time, bool) { return time.Time{}, false }

// enter adds a batch to the queue as a message, and restores its attempts and any lease from prior.
func (p *pull) enter(batch *trackedBatch, prior Prior) {
	m := &message{
		trackedBatch: batch,
		position:     batch.deliveries[0].Position,
		index:        -1,
		received:     prior.LastFailed,
		reason:       prior.Reason,
	}
	m.firstDue = batch.waitsSince()
	m.excused = prior.Excused
	if prior.Obstacle.Exists() {
		m.obstacle = new(prior.Obstacle)
	}
	batch.attempts = prior.Attempts
	batch.firstFailed = prior.FirstFailed
	batch.lastFailed = prior.LastFailed

	p.messages[batch.first] = m
	p.counts[blocked]++
	p.run.lanes.enter(batch)
	p.noteIfOften(m)
	p.run.memory.shed(batch)

	switch {
	case prior.Class == delivery.ClassLease:
		p.resumeLease(m, prior)
	case m.obstacle != nil:
		p.offer(m)
	case prior.Attempts > 0 && prior.Class == classUnparked && batch.blocked == 0:
		p.makeReady(m)
	case (prior.Attempts > 0 || prior.Parked) && !p.usedUp(m) && batch.blocked == 0: // it was parked under an earlier spec
		p.unpark(m)
	default:
		p.offer(m)
	}
}

func (p *pull) resumeLease(m *message, prior Prior) {
	p.run.memory.unload(m.trackedBatch)
	p.setState(m, leased)

	left := prior.RetryAfter - max(0, p.cfg.Now().Sub(prior.LastFailed))
	m.ends = time.Now().Add(left)
	heap.Push(&p.leases, m)
}

// start implements mode, so the runner's loop calls it repeatedly to do the work that is due at now. It ends expired
// leases, hands out ready events, and schedules the next wake-up.
func (p *pull) start(now time.Time) {
	p.wakeAt = time.Time{}
	p.offerUnblocked()
	p.unparkRequested()
	for p.leaseIsOver(now) && p.mayEndLeases() {
		p.endLease(p.leases[0])
	}

	p.giveUp(now)
	p.expireNextReady(now)
	p.serve(now)

	// Replace the ready events that serve has handed out.
	p.run.startReads(now)

	// Wake up when the next lease ends. If an expired lease is waiting for the reader, the reader wakes the loop instead.
	if len(p.leases) > 0 && (!p.leaseIsOver(now) || p.mayEndLeases()) {
		p.wakeBy(p.leases[0].ends)
	}

	if p.gaugesDue && p.cfg.Pending != nil {
		p.gaugesDue = false
		p.run.meter.queue(p.queueStatus(), p.cfg.Pending())
	}
}

func (p *pull) wakeBy(at time.Time) { p.wakeAt = earliest(p.wakeAt, at) }

func (p *pull) nextStart() time.Time { return p.wakeAt }

// everySecond only marks the gauges as due, so that start sets them after it has ended the expired leases.
func (p *pull) everySecond(time.Time) { p.gaugesDue = true }

func (p *pull) idle() bool { return len(p.calls) == 0 }

func (p *pull) unblock(batch *trackedBatch, _ time.Time) { p.unblocked.push(batch) }

// offerUnblocked offers the messages that their lanes have freed. It skips those that a worker had leased before the
// channel became ordered.
func (p *pull) offerUnblocked() {
	for p.unblocked.len() > 0 {
		if m := p.messages[p.unblocked.pop().first]; m != nil && m.state == blocked {
			p.offer(m)
		}
	}
}

func (p *pull) endLease(m *message) {
	p.excuse(m)
	m.reason = delivery.LeaseEnded(m.reason)
	p.run.memory.remember(m.trackedBatch, Outcome{At: m.received, Class: delivery.ClassLease, Reason: m.reason}, untrusted.Text{})
	p.offer(m)
	if m.blocked > 0 {
		p.offerHead(m.keys)
	}
}

// offer decides what happens next to a message without a lease.
func (p *pull) offer(m *message) {
	if !p.finishesReceive(m) && p.tryExpire(m) {
		return
	}

	switch {
	case m.blocked > 0 || p.awaitsFollowers(m):
		p.setState(m, blocked)
	case p.isSpent(m):
		p.setState(m, spent)
		p.toGiveUp.push(m)
	default:
		p.makeReady(m)
	}
}

func (p *pull) makeReady(m *message) {
	p.setState(m, ready)
	m.since = m.firstDue
	if m.attempts > 0 {
		m.since = p.cfg.Now()
	}
	m.listed = p.listOf(m).PushBack(m)
}

func (p *pull) listOf(m *message) *list.List {
	if m.attempts > 0 {
		return &p.returned
	}
	return &p.fresh
}

// setState takes m out of the list or the heap of its old state.
func (p *pull) setState(m *message, to messageState) {
	if m.listed != nil {
		p.listOf(m).Remove(m.listed)
		m.listed = nil
	}
	if m.index >= 0 {
		heap.Remove(&p.leases, m.index)
	}

	p.counts[m.state]--
	p.counts[to]++
	m.state = to
}

func (p *pull) committed(rep report) {
	if !rep.kind.Final() {
		return
	}

	keys := rep.batch.keys
	p.run.finish(rep.batch)
	if rep.batch.blocked > 0 {
		p.offerHead(keys)
	}
}

// stop does nothing, because leases outlast the Run and serve ends the waiting calls.
func (*pull) stop(time.Time) {}

func (p *pull) forget(batch *trackedBatch) {
	if m := p.messages[batch.first]; m != nil { // poison never becomes a message
		p.setState(m, acknowledged)
		p.counts[acknowledged]--
		delete(p.messages, batch.first)
		delete(p.often, batch.first)
	}
}

func (p *pull) deferred() int {
	return p.counts[leased] + p.returned.Len() + p.counts[spent] + p.counts[parked]
}

func (p *pull) waiting() waitCounts {
	counts := waitCounts{deferred: p.deferred(), scheduled: len(p.parkedList), leased: p.counts[leased]}
	for _, batch := range p.unblocked.all() {
		if batch.attempts == 0 {
			counts.untried++
		}
	}
	return counts
}

// conclude queues a final outcome that needs no payload.
func (p *pull) conclude(m *message, kind delivery.Kind, reason string) {
	out := m.newOutcome(p.cfg.Now())
	out.Reason = reason
	p.run.memory.load(m.trackedBatch, []Delivery{{Seq: m.first, Position: m.position, Accepted: m.accepted}})
	p.run.resolve(m.trackedBatch, kind, out)
}

// note queues an outcome that leaves m pending. It takes the range, the attempts and the time from m.
func (p *pull) note(m *message, out Outcome) {
	own := m.newOutcome(p.cfg.Now())
	out.First, out.Last = own.First, own.Last
	out.Attempts = own.Attempts
	out.Excused = m.excused
	out.At = own.At
	m.lastFailed = out.At
	p.run.outbox.note(m.trackedBatch, delivery.Failed, out)
}

// leaseHeap orders messages by the end of their lease.
type leaseHeap []*message

func (h leaseHeap) Len() int           { return len(h) }
func (h leaseHeap) Less(i, j int) bool { return h[i].ends.Before(h[j].ends) }
func (h leaseHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index = i
	h[j].index = j
}

func (h *leaseHeap) Push(x any) {
	m := x.(*message)
	m.index = len(*h)
	*h = append(*h, m)
}

func (h *leaseHeap) Pop() any {
	n := len(*h) - 1
	m := (*h)[n]
	m.index = -1
	(*h)[n] = nil
	*h = (*h)[:n]
	return m
}

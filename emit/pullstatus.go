package emit

import (
	"container/list"
	"time"

	"penstock/event"
)

// OftenReceived is the number of receives after which an event is probably failing permanently.
const OftenReceived = 100

// QueueStatus is the owner's knowledge of a queue. It covers only the events that the owner has read.
type QueueStatus struct {
	Leased  int `json:"leased,omitempty"`
	Delayed int `json:"delayed,omitempty"`
	// ReadyFor is the longest time for which an event has been ready for a worker.
	ReadyFor    time.Duration `json:"ready_for,omitempty"`
	LastReceive time.Time     `json:"last_receive,omitzero"`
	// Often counts the events with OftenReceived receives or more, and Example is the oldest of them.
	Often   int            `json:"often,omitempty"`
	Example event.Position `json:"example,omitzero"`
	// These count the receives since Run began. LastRepeated is the latest event that a worker has received again.
	FirstReceives    uint64         `json:"first_receives,omitempty"`
	RepeatedReceives uint64         `json:"repeated_receives,omitempty"`
	LastRepeated     event.Position `json:"last_repeated,omitzero"`
}

// Divide returns three counts whose sum is pending. Events that the owner has not read count as waiting.
func (s *QueueStatus) Divide(pending uint64) (waiting, leased, delayed uint64) {
	leased = min(uint64(s.Leased), pending)
	delayed = min(uint64(s.Delayed), pending-leased)
	return pending - leased - delayed, leased, delayed
}

func (p *pull) queueStatus() *QueueStatus {
	now := p.cfg.Now()
	s := &QueueStatus{
		Leased:           p.counts[leased] + p.counts[acknowledged],
		Delayed:          p.run.delays.notDue(now),
		LastReceive:      p.lastReceive,
		Often:            len(p.often),
		FirstReceives:    p.firstReceives,
		RepeatedReceives: p.repeatedReceives,
		LastRepeated:     p.lastRepeated,
	}

	for _, first := range [...]*list.Element{p.fresh.Front(), p.returned.Front()} {
		if first != nil {
			s.ReadyFor = max(s.ReadyFor, now.Sub(first.Value.(*message).since))
		}
	}

	for _, m := range p.often {
		if s.Example.IsZero() || m.position.Compare(s.Example) < 0 {
			s.Example = m.position
		}
	}
	return s
}

func (p *pull) noteIfOften(m *message) {
	if m.counted() >= OftenReceived {
		p.often[m.first] = m
	}
}

// oldestHeldUp returns the oldest message that waits for its key or for an operator, or nil.
func (p *pull) oldestHeldUp() *message {
	if p.counts[blocked]+p.counts[parked] == 0 {
		return nil
	}
	for _, batch := range p.run.admitted.all() {
		if m := p.messages[batch.first]; m != nil && (m.state == blocked || m.state == parked) {
			return m
		}
	}
	return nil
}

func (p *pull) describeOldest(s *Status) {
	for _, first := range [...]*list.Element{p.fresh.Front(), p.returned.Front()} {
		if first != nil {
			m := first.Value.(*message)
			s.noteWaiting(m.since, m.first)
		}
	}

	m := p.oldestHeldUp()
	if m == nil || (!s.Oldest.IsZero() && !m.firstDue.Before(s.Oldest)) {
		return
	}
	s.noteWaiting(m.firstDue, m.first)
	if head := p.run.lanes.before(m.trackedBatch); head != nil && p.messages[head.first] != nil {
		s.OldestAwaitsKey = p.messages[head.first].state != ready
	}
}

// describe reports only failures to remove spent events, such as a failed redrive. An expired lease is not a failure of the
// emitter.
func (p *pull) describe(s *Status, _ time.Time) {
	s.Queue = p.queueStatus()
	p.describeOldest(s)
	s.LastSuccess = p.lastAck
	s.InFlight = p.counts[leased]
	if p.giveUpFailure != nil {
		s.LastFailure = p.giveUpFailure
		s.Retrying = p.counts[spent]
	}
}

// lastFailure is always empty, because a queue has no destination.
func (*pull) lastFailure() string { return "" }

// countReceive counts a receive of m that has just begun.
func (p *pull) countReceive(m *message) {
	if m.attempts == 1 {
		p.firstReceives++
		return
	}
	p.repeatedReceives++
	p.lastRepeated = m.position
}

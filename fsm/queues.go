package fsm

import (
	"fmt"
	"maps"
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A queue needs no state of its own, because the lease of an event is its retry state (docs/internals/design/delivery.md#queues).

// setSpec gives an emitter its spec, and keeps the index of queues up to date.
func (s *state) setSpec(e *emitter, want *spec.Emitter) {
	s.unlistQueue(e)
	s.rememberCopies(e, want)
	e.spec = *want
	e.besideQueue = besideQueue(&e.ch.spec, want)
	if want.Queue != nil {
		s.queues[want.Queue.Name] = e
	}
}

func (s *state) unlistQueue(e *emitter) {
	if q := e.spec.Queue; q != nil && s.queues[q.Name] == e { // another emitter of the channel may have taken the name
		delete(s.queues, q.Name)
	}
}

// queueConflict returns the reason why a channel cannot have the queues of want, or "". An emitter with pending
// deliveries cannot become a queue or stop being one, because batches of several events and leases do not convert.
func (s *state) queueConflict(want *spec.Channel) string {
	c := s.names[want.Name]
	for _, w := range want.Emitters {
		if w.Queue != nil {
			if other := s.queues[w.Queue.Name]; other != nil && other.ch != c {
				return fmt.Sprintf("channel %s already has a queue with the name %s", other.ch.spec.Name, w.Queue.Name)
			}
			if s.redrivesToItself(want, w.Queue) {
				return fmt.Sprintf("the redrive of the queue %s leads back to it, so a failing event would circle for ever", w.Queue.Name)
			}
			if s.deniesRedrive(want, w.Queue) {
				return fmt.Sprintf("the RedriveAllowPolicy of the queue %s does not allow a redrive from %s", w.Queue.Redrive, w.Queue.Name)
			}
		}

		if c == nil {
			continue
		}
		if e := c.emitterNamed(w.Name); e != nil && (e.spec.Queue == nil) != (w.Queue == nil) && e.pending() > 0 {
			return fmt.Sprintf("emitter %s has %d pending deliveries, so its kind cannot change from %s to %s; drain it, and add one with another name",
				e.name, e.pending(), e.spec.Kind, w.Kind)
		}
	}
	return ""
}

// redrivesToItself follows the redrives from q, as they would be once want is applied.
func (s *state) redrivesToItself(want *spec.Channel, q *spec.Queue) bool {
	next := q.Redrive
	for left := len(s.queues) + len(want.Emitters); left > 0 && next != "" && next != q.Name; left-- {
		target := s.queueAfter(want, next)
		if target == nil {
			return false
		}
		next = target.Redrive
	}
	return next == q.Name
}

// queueAfter returns the queue with a name, as it would be once want is applied, or nil.
func (s *state) queueAfter(want *spec.Channel, name string) *spec.Queue {
	if i := slices.IndexFunc(want.Emitters, func(e spec.Emitter) bool { return e.Queue != nil && e.Queue.Name == name }); i >= 0 {
		return want.Emitters[i].Queue
	}
	if e := s.queues[name]; e != nil {
		return e.spec.Queue
	}
	return nil
}

// deniesRedrive reports whether q is getting a new redrive that its target does not allow. An existing redrive must not
// block other changes, so the owner checks that at each move instead.
func (s *state) deniesRedrive(want *spec.Channel, q *spec.Queue) bool {
	if have := s.queues[q.Name]; have != nil && have.spec.Queue.Redrive == q.Redrive {
		return false
	}

	target := s.queueAfter(want, q.Redrive)
	return target != nil && !target.AllowsRedriveFrom(q.Name)
}

// QueueConflict returns the reason why a spec would be rejected for its queues, or "".
func (m *Machine) QueueConflict(want *spec.Channel) string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.queueConflict(want)
}

// Queue finds a queue by its name.
func (m *Machine) Queue(name string) (EmitterInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.queues[name]
	if e == nil {
		return EmitterInfo{}, false
	}
	return e.info(m.mu.state), true
}

// PendingAfter reports whether an emitter has a pending delivery above seq. It may still wait for the filter.
func (m *Machine) PendingAfter(ref delivery.EmitterRef, seq uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	return e != nil && e.nextUnresolved(seq+1, e.ch.seq) <= e.ch.seq
}

// LeasedBy returns the pending events whose latest lease the receive has begun, each with its count of receives. It visits
// all leases of the queue.
func (m *Machine) LeasedBy(ref delivery.EmitterRef, receive uint64) map[uint64]uint32 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || receive == 0 {
		return nil
	}

	attempts := map[uint64]uint32{} // by sequence number
	for seq, t := range e.retries {
		if t.Receive == receive {
			attempts[seq] = t.Attempts
		}
	}
	return attempts
}

// LastLease returns the highest sequence number whose latest outcome is a lease, and the latest end of all those leases in
// Unix nanoseconds. It visits all leases of the queue.
func (m *Machine) LastLease(ref delivery.EmitterRef) (last uint64, end int64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return 0, 0
	}

	for seq, t := range e.retries {
		if t.Class == delivery.ClassLease {
			last = max(last, seq)
			end = max(end, t.LastFailed+t.RetryAfter)
		}
	}
	return last, end
}

// QueueNames returns the names of all queues, in any order.
func (m *Machine) QueueNames() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Collect(maps.Keys(m.mu.queues))
}

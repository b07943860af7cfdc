package fsm

import "penstock/internal/delivery"

// HistoryID returns the cluster's id since its last restore or recovery. Sequence numbers and epochs are unique only
// under one such id, because a restored cluster uses those of the lost entries again.
func (m *Machine) HistoryID() [16]byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if n := len(m.mu.forks); n > 0 {
		return m.mu.forks[n-1].id
	}
	return m.mu.cluster.id
}

// SettledBelow returns the lowest sequence number that the emitter may still retry or replay as a dead letter or
// poison. It never falls. It is 0 for an unknown emitter.
func (m *Machine) SettledBelow(ref delivery.EmitterRef) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e == nil {
		return 0
	}
	for oldest := range e.openLetters(LetterQuery{}, 0) {
		return min(oldest.Seq, e.low+1)
	}
	return e.low + 1
}

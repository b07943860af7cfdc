package fsm

import "penstock/internal/delivery"

// PendingBelow reports whether the emitter's oldest pending delivery holds the log below index.
func (m *Machine) PendingBelow(ref delivery.EmitterRef, index uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	return e != nil && e.pendingFloor() < index
}

// pendingFloor returns the lowest index held by the oldest pending delivery or by an uncarried one, or noIndex.
func (e *emitter) pendingFloor() uint64 {
	floor := uint64(noIndex)
	if e.frontier() < e.ch.seq {
		floor = e.need.index
	}
	if r := e.ch.carried.covers(e.low + 1); r != nil {
		floor = min(floor, r.location)
	}
	return floor
}

// LettersBelow returns up to limit unclaimed dead letters and poison whose events hold the log below index. It leaves
// out those after a pending delivery of any emitter, because discarding them would free nothing.
func (m *Machine) LettersBelow(index uint64, limit int) (all []DeadLetter) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			index = min(index, e.pendingFloor())
		}
	}
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			all = e.appendLettersBelow(all, index, limit)
		}
	}
	return all
}

func (e *emitter) appendLettersBelow(all []DeadLetter, index uint64, limit int) []DeadLetter {
	for _, d := range e.letters {
		for i, l := range d.letters {
			if len(all) >= limit || l.position.Index >= index {
				return all
			}
			seq := d.first + uint64(i)
			if r := e.ch.carried.covers(seq); !l.closed && e.claims[seq] == nil && (r == nil || r.location < index) {
				all = append(all, e.deadLetter(d, i))
			}
		}
	}
	return all
}

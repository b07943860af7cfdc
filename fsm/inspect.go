package fsm

import "io"

// Overview summarizes a state.
type Overview struct {
	Index, Term, Floor uint64
	Hash               string
	Channels, Emitters int
	// Pending and DeadLetters count deliveries, over all emitters.
	Pending, DeadLetters uint64
}

// Overview summarizes the current state.
func (m *Machine) Overview() Overview {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.state.flush()
	return m.mu.overview()
}

// InspectSnapshot makes the checks of Machine.Restore without a store. It loads the whole state into memory.
func InspectSnapshot(r io.Reader) (Overview, error) {
	s, err := readSnapshot(r)
	if err != nil {
		return Overview{}, err
	}
	return s.overview(), nil
}

// SnapshotHash returns the hash that StateHash had when the snapshot was taken. It reads only the head.
func SnapshotHash(r io.Reader) (string, error) {
	h, err := readSnapshotHead(r)
	if err != nil {
		return "", err
	}

	s := state{index: h.index, term: h.term, tracker: tracker{sums: h.sums}}
	hash, _ := s.hash()
	return hash, nil
}

func (s *state) overview() Overview {
	o := Overview{Index: s.index, Term: s.term, Floor: s.floor(), Channels: len(s.order), DeadLetters: uint64(len(s.open))}
	o.Hash, _ = s.hash()
	for _, c := range s.order {
		for _, e := range c.emitters {
			o.Emitters++
			o.Pending += e.ledger().Pending
		}
	}
	return o
}

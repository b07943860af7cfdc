package fsm

import (
	"slices"

	"penstock/fsm/internal/wire"
)

// fork records that the entries after index belong to a restored or recovered cluster.
type fork struct {
	index uint64
	id    [16]byte
}

// Fork gives all later events batch ids and dead-letter ids of their own. A restored cluster reuses the positions that
// the old one assigned after the backup. With the same ids, a destination would drop new events as duplicates. Batches that
// end at or before the applied index keep their ids, so that a destination recognizes those that it already has (P6).
//
// Such a batch may have other events than the one that the old cluster delivered under its id, if that cluster has cancelled some,
// or discarded them from a parked batch (leftout.go).
//
// Fork changes the state outside the log. Call it only offline, before the first snapshot of a new cluster whose
// nodes all start from that snapshot.
func (m *Machine) Fork(id [16]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.fork(id)
}

func (s *state) fork(id [16]byte) {
	s.forks = slices.DeleteFunc(s.forks, func(f fork) bool { return f.index == s.index }) // one row per index
	s.forks = append(s.forks, fork{s.index, id})
	s.markDirty(rowKey(tableForks, s.index))
}

// appendFork encodes a fork.
//
//	key    index
//	value  cluster id [16]
func appendFork(dst []byte, s *state, id rowID) ([]byte, bool) {
	for _, f := range s.forks {
		if f.index == id.nums[0] {
			return append(dst, f.id[:]...), true
		}
	}
	return dst, false
}

func readFork(s *state, id rowID, r *wire.Reader) {
	f := fork{index: id.nums[0]}
	copy(f.id[:], r.Raw(len(f.id)))
	s.forks = append(s.forks, f)
}

// HasForked reports whether the cluster comes from a restore or a recovery.
func (m *Machine) HasForked() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.forks) > 0
}

// HistoryID returns the cluster's id since its last restore or recovery. Unlike a timeline's id, it outlasts elections, so
// sinks keep their marks under it.
func (m *Machine) HistoryID() [16]byte {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if n := len(m.mu.forks); n > 0 {
		return m.mu.forks[n-1].id
	}
	return m.mu.cluster.id
}

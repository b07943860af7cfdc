package fsm

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"slices"

	"penstock/fsm/internal/wire"
)

// hash returns the hash of the whole flushed state, and of each table.
func (s *state) hash() (string, map[string]string) {
	all := sha256.New()
	b := binary.LittleEndian.AppendUint64(nil, s.index)
	all.Write(binary.LittleEndian.AppendUint64(b, s.term))

	byTable := make(map[string]string, tableEnd)
	for _, t := range listed(&s.tracker.sums) {
		b = append(b[:0], byte(t))
		for _, lane := range s.tracker.sums[t] {
			b = binary.LittleEndian.AppendUint64(b, lane)
		}
		all.Write(b)
		h := sha256.Sum256(b)
		byTable[t.String()] = hex.EncodeToString(h[:8])
	}

	return hex.EncodeToString(all.Sum(nil)[:16]), byTable
}

// StateHash returns the applied index, the hash of the whole state, and the hash of each table by name.
func (m *Machine) StateHash() (index uint64, hash string, tables map[string]string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.mu.state.flush()
	hash, tables = m.mu.state.hash()
	return m.mu.state.index, hash, tables
}

// PeriodicHash is the hash of the state before the first command at or past index K*4096. Index is the last entry that
// the hash includes. Busy nodes are seldom at the same index, so they compare their hashes for the same K instead.
type PeriodicHash struct {
	K, Index uint64
	Hash     string
}

// recordHashIfDue records a PeriodicHash every hashInterval indexes, so that nodes can be compared under load.
func (s *state) recordHashIfDue(index uint64) {
	k := index / hashInterval
	var last uint64
	if n := len(s.hashes); n > 0 {
		last = s.hashes[n-1].K
	}
	if k <= last {
		return
	}

	s.flush()
	h, _ := s.hash()

	first := last + 1
	if k >= hashesKept {
		first = max(first, k-hashesKept+1)
	}
	for n := first; n <= k; n++ {
		s.hashes = append(s.hashes, PeriodicHash{K: n, Index: s.index, Hash: h})
		s.markDirty(rowKey(tableHashes, n))
	}

	for len(s.hashes) > hashesKept {
		s.markDirty(rowKey(tableHashes, s.hashes[0].K))
		s.hashes = s.hashes[1:]
	}
}

// appendHash encodes a PeriodicHash.
//
//	key    k
//	value  index n, hash s
func appendHash(dst []byte, s *state, id rowID) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(s.hashes, id.nums[0], func(h PeriodicHash, k uint64) int { return cmp.Compare(h.K, k) })
	if !ok {
		return dst, false
	}
	return wire.AppendString(wire.AppendUint(dst, s.hashes[i].Index), s.hashes[i].Hash), true
}

func readHash(s *state, id rowID, r *wire.Reader) {
	s.hashes = append(s.hashes, PeriodicHash{K: id.nums[0], Index: r.Uint(), Hash: r.String(64)})
}

// Hashes returns the latest periodic hashes, ascending.
func (m *Machine) Hashes() []PeriodicHash {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Clone(m.mu.hashes)
}

package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
)

// Encoding the whole state for every checkpoint or hash would take too long. The state is therefore divided into rows,
// each of which is a key and the canonical encoding of one small part, and only the rows that have changed are encoded
// again.
//
// Invariant: whatever adds, changes or removes a part of the replicated state calls markDirty with the key of its row. If
// the call is missing, the running node looks right, but its checkpoint and its hash keep the old row.

// rowKey builds a row's in-memory key, which is the table's number followed by the row's own key. The numbers are
// big-endian, so that keys sort numerically.
func rowKey(t table, parts ...uint64) string {
	b := make([]byte, 1, 1+8*len(parts))
	b[0] = byte(t)
	for _, p := range parts {
		b = binary.BigEndian.AppendUint64(b, p)
	}
	return string(b)
}

// sum is the hash of a row, or the word-by-word sum of a table's row hashes. Addition is commutative, so
// updating the state hash only requires hashing the changed rows (docs/internals/design/retention.md#state-hash).
type sum [4]uint64

func (s *sum) add(o sum) {
	for i := range s {
		s[i] += o[i]
	}
}

func (s *sum) sub(o sum) {
	for i := range s {
		s[i] -= o[i]
	}
}

// hashRow is SHA-256 over the key's length, the key and the value.
func hashRow(buf []byte, key string, value []byte) (sum, []byte) {
	buf = binary.LittleEndian.AppendUint32(buf[:0], uint32(len(key)))
	buf = append(append(buf, key...), value...)
	h := sha256.Sum256(buf)

	var s sum
	for i := range s {
		s[i] = binary.LittleEndian.Uint64(h[8*i:])
	}
	return s, buf
}

// tracker records which rows have changed.
type tracker struct {
	sums      [tableEnd]sum
	rows      map[string]sum      // every row of the state as of the last flush, with its hash
	dirty     map[string]struct{} // changed since the last flush
	unsaved   map[string]struct{} // changed since the last checkpoint
	weight    int64               // estimated bytes of unsaved rows, excluding postponed
	postponed int64               // bytes of rows postponed because the disk was full
	buf       []byte
	last      string // scratch of remember: the row marked last
}

func newTracker() tracker {
	return tracker{rows: map[string]sum{}, dirty: map[string]struct{}{}, unsaved: map[string]struct{}{}}
}

// markDirty notes that a row may have been changed, added or deleted.
func (t *tracker) markDirty(key string) { t.dirty[key] = struct{}{} }

// flush brings sums and rows up to date with the state. The order does not matter: sums add up.
func (s *state) flush() {
	t := &s.tracker
	var value []byte
	for key := range t.dirty {
		if old, ok := t.rows[key]; ok {
			t.sums[key[0]].sub(old)
		}

		var exists bool
		if value, exists = s.appendRow(value[:0], key); exists {
			var h sum
			h, t.buf = hashRow(t.buf, key, value)
			t.rows[key] = h
			t.sums[key[0]].add(h)
		} else {
			delete(t.rows, key)
		}
		t.unsaved[key] = struct{}{}
	}
	clear(t.dirty)
}

// sortedRows returns the keys of every row of the flushed state, in order.
func (s *state) sortedRows() []string { return slices.Sorted(maps.Keys(s.tracker.rows)) }

// rowID is a parsed row key.
type rowID struct {
	row   string // the whole key, as markDirty takes it
	table table
	key   string    // row without the table's number
	nums  [3]uint64 // the numbers at the start of key
}

func parseRow(row string) (id rowID) {
	id.row = row
	id.table = table(row[0])
	id.key = row[1:]
	for i := range id.nums {
		if len(id.key) >= 8*(i+1) {
			id.nums[i] = binary.BigEndian.Uint64([]byte(id.key[8*i : 8*i+8]))
		}
	}
	return id
}

package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/internal/wire"
)

// After installing a snapshot, a node receives older entries again (docs/internals/design/replication.md#snapshots-and-new-nodes).
// Remembering the latest terms lets it verify that they match before it skips them.
const (
	termSlots   = 8192
	termsPerRow = 256
)

type appliedEntry struct{ index, term uint64 }

// recentTerms is a ring buffer with the index and term of the last termSlots applied entries. Entry number n since the
// beginning lies in slot n % termSlots.
type recentTerms struct {
	slots []appliedEntry // grows to termSlots, then is a ring
	next  uint64         // number of the next entry
}

// push adds an entry and returns the number of the row that changed.
func (r *recentTerms) push(e appliedEntry) (row uint64) {
	slot := r.next % termSlots
	if slot == uint64(len(r.slots)) {
		r.slots = append(r.slots, e)
	} else {
		r.slots[slot] = e
	}
	r.next++
	return slot / termsPerRow
}

// at returns the i-th oldest entry of the ring.
func (r *recentTerms) at(i int) appliedEntry {
	if len(r.slots) < termSlots {
		return r.slots[i]
	}
	return r.slots[(r.next+uint64(i))%termSlots]
}

// newest returns the last applied entry, or the zero value if there is none.
func (r *recentTerms) newest() appliedEntry {
	if len(r.slots) == 0 {
		return appliedEntry{}
	}
	return r.at(len(r.slots) - 1)
}

// check verifies that a repeated entry is the one that was applied. Entries older than the ring pass.
func (r *recentTerms) check(index, term uint64) error {
	n := len(r.slots)
	if n == 0 || index < r.at(0).index {
		return nil
	}

	lo, hi := 0, n
	for lo < hi {
		mid := (lo + hi) / 2
		if r.at(mid).index < index {
			lo = mid + 1
		} else {
			hi = mid
		}
	}

	if lo == n || r.at(lo).index != index {
		return fmt.Errorf("entry %d term %d is repeated, but no command was applied at that index", index, term)
	}
	if got := r.at(lo).term; got != term {
		return fmt.Errorf("entry %d is repeated with term %d, but it was applied with term %d", index, term, got)
	}
	return nil
}

func (r *recentTerms) row(n uint64) []appliedEntry {
	lo := int(n) * termsPerRow
	if lo >= len(r.slots) {
		return nil
	}
	return r.slots[lo:min(lo+termsPerRow, len(r.slots))]
}

// setRow is the inverse of row. Rows must arrive in ascending order.
func (r *recentTerms) setRow(n uint64, entries []appliedEntry) error {
	if uint64(len(r.slots)) != n*termsPerRow || len(r.slots)+len(entries) > termSlots {
		return fmt.Errorf("row %d of the applied ring is out of place", n)
	}
	r.slots = append(slices.Grow(r.slots, len(entries)), entries...)
	return nil
}

// appendTerms encodes a part of the ring of applied entries.
//
//	key    row of the ring
//	value  count n, { index n, term n }
func appendTerms(dst []byte, s *state, id rowID) ([]byte, bool) {
	entries := s.terms.row(id.nums[0])
	if len(entries) == 0 {
		return dst, false
	}

	dst = wire.AppendUint(dst, uint64(len(entries)))
	for _, e := range entries {
		dst = wire.AppendUint(wire.AppendUint(dst, e.index), e.term)
	}
	return dst, true
}

func readTerms(s *state, id rowID, r *wire.Reader) {
	entries := make([]appliedEntry, 0, r.Count(2))
	for range cap(entries) {
		entries = append(entries, appliedEntry{r.Uint(), r.Uint()})
	}

	if err := s.terms.setRow(id.nums[0], entries); err != nil {
		r.Fail("%v", err)
	}
}

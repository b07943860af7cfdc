package fsm

import (
	"sort"

	"penstock/fsm/internal/wire"
)

// A change is a command that may write a payload or end the need for one. The state remembers when changes happened, so
// that each node can tell whether its log may hold a payload that nothing needs, and since when
// (docs/internals/design/retention.md#erasure).
//
// Invariant: a payload that became unneeded in a period has no copy in the log after the period's last entry.

// periodParts limits a period that is longer than a second to 1/periodParts of its age, so ten years take fewer than 2,000
// periods. It affects the replicated state and must never change.
const periodParts = 64

// period is a span of time with changes.
type period struct {
	from, to int64  // the stamps of its first and last change
	last     uint64 // the entry of its last change, or of a later copy of its payloads
}

var rowChanges = rowKey(tableChanges, 0)

// noteChange records that the current entry has a change.
func (s *state) noteChange() {
	n := len(s.changes)
	if n > 0 && s.changes[n-1].last == s.entry.index && s.changes[n-1].to == s.stamp {
		return
	}

	s.markDirty(rowChanges)
	if n > 0 && s.stamp-s.changes[n-1].from < second {
		s.changes[n-1].to = s.stamp
		s.changes[n-1].last = s.entry.index
		return
	}

	s.mergePeriods()
	s.changes = append(s.changes, period{from: s.stamp, to: s.stamp, last: s.entry.index})
}

// noteCopySince records that the current entry has copies of events from the stamp oldest on. They may have been unneeded ever
// since, so a copy doesn't postpone their erasure.
func (s *state) noteCopySince(oldest int64) {
	for i := len(s.changes) - 1; i >= 0 && s.changes[i].to >= oldest; i-- {
		s.changes[i].last = s.entry.index
	}
	s.markDirty(rowChanges)
}

func (s *state) mergePeriods() {
	merged := s.changes[:0]
	for _, p := range s.changes {
		if n := len(merged); n > 0 && p.to-merged[n-1].from <= (s.stamp-p.to)/periodParts {
			merged[n-1].to = p.to
			merged[n-1].last = p.last
			continue
		}
		merged = append(merged, p)
	}
	s.changes = merged
}

// appendChanges encodes the periods, oldest first.
//
//	key    0
//	value  count n, { from - the to before z, to - from z, last - the last before n }
func appendChanges(dst []byte, s *state, _ rowID) ([]byte, bool) {
	if len(s.changes) == 0 {
		return dst, false
	}

	dst = wire.AppendUint(dst, uint64(len(s.changes)))
	var before period
	for _, p := range s.changes {
		dst = wire.AppendInt(wire.AppendInt(dst, p.from-before.to), p.to-p.from)
		dst = wire.AppendUint(dst, p.last-before.last)
		before = p
	}
	return dst, true
}

func readChanges(s *state, _ rowID, r *wire.Reader) {
	var p period
	for range r.Count(3) {
		p.from = p.to + r.Int()
		p.to = p.from + r.Int()
		p.last += r.Uint()
		s.changes = append(s.changes, p)
	}

	if len(s.changes) == 0 {
		r.Fail("no periods")
	}
}

// ChangedUpTo returns an index after which the log has no payload that was unneeded at stamp, or 0 if nothing had changed
// by then. That entry may be later than stamp, by a second or by 1/64 of its age.
func (m *Machine) ChangedUpTo(stamp int64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all := m.mu.changes
	i := sort.Search(len(all), func(i int) bool { return all[i].from > stamp })
	if i == 0 {
		return 0
	}
	return all[i-1].last
}

// ChangedSince returns the earliest stamp since which the log from index on may have held an unneeded payload. It reports
// false if every payload there is needed.
func (m *Machine) ChangedSince(index uint64) (stamp int64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all := m.mu.changes
	i := sort.Search(len(all), func(i int) bool { return all[i].last >= index })
	if i == len(all) {
		return 0, false
	}
	return all[i].from, true
}

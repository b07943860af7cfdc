package fsm

import (
	"encoding/binary"
	"iter"
	"sort"

	"penstock/fsm/internal/wire"
)

// entryDeltas lists the log entries that hold a channel's accepted events within one stretch, which runs from one point to the
// next (points.go). This lets a reader skip other channels' entries (docs/internals/design/retention.md#history-and-search). The
// first entry is that of the point, and each further one is stored as a varint distance from the previous one. There
// are fewer than pointEvents of them.
type entryDeltas []byte

// entries yields the stretch's entries in order. first is the index of its point.
func (d entryDeltas) entries(first uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		index, rest := first, d
		for yield(index) && len(rest) > 0 {
			delta, size := binary.Uvarint(rest)
			index += delta
			rest = rest[size:]
		}
	}
}

// last returns the stretch's last entry at or before limit, which must not be below first.
func (d entryDeltas) last(first, limit uint64) (last uint64) {
	for index := range d.entries(first) {
		if index > limit {
			break
		}
		last = index
	}
	return last
}

func readEntryDeltas(r *wire.Reader) entryDeltas {
	all := r.Bytes()
	for rest := all; len(rest) > 0; {
		delta, size := binary.Uvarint(rest)
		if size <= 0 || delta == 0 {
			r.Fail("bad distance between two entries")
			return nil
		}
		rest = rest[size:]
	}
	return append(entryDeltas(nil), all...)
}

// addEntry adds an entry to the last stretch, which begins at the entry first, unless the stretch has it already.
func (p *points) addEntry(first, index uint64) {
	if last := p.open.last(first, index); last < index {
		p.open = binary.AppendUvarint(p.open, index-last)
	}
}

// stretch returns the first entry and the entry deltas of the last stretch whose point satisfies begun. See find.
func (p *points) stretch(begun func(*point) bool) (first uint64, _ entryDeltas, ok bool) {
	i := sort.Search(len(p.chunks), func(i int) bool { return !begun(&p.chunks[i].points[0]) })
	if i == 0 {
		return 0, nil, false
	}

	c := p.chunks[i-1]
	j := sort.Search(len(c.points), func(j int) bool { return !begun(&c.points[j]) })
	first = c.points[j-1].index

	switch {
	case j < len(c.points):
		return first, c.closed[j], true
	case i < len(p.chunks):
		return first, p.chunks[i].closed[0], true
	}
	return first, p.open, true
}

// EntryFrom returns the first entry at or after index that a reader of the channel must read. If there is none, that is
// the entry after the applied one. The state knows nothing about entries below the channel's horizon or above the applied
// index, or about a deleted channel, so it returns index itself for those.
func (m *Machine) EntryFrom(channelIndex, index uint64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil || index > m.mu.index || (index < m.mu.horizon && index < c.horizon(m.mu.horizon)) {
		return index
	}

	begun := func(p *point) bool { return p.index <= index }
	if first, deltas, ok := c.points.stretch(begun); ok {
		for own := range deltas.entries(first) {
			if own >= index {
				return own
			}
		}
	}

	if next, ok := c.points.after(begun); ok {
		return next.index
	}
	return m.mu.index + 1
}

// EntryUpTo returns the last entry at or before index that holds events of the channel, or 0 if the state knows none.
// It skips the stretches that begin after stamp, but the entry itself may be later than stamp.
func (m *Machine) EntryUpTo(channelIndex, index uint64, stamp int64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return 0
	}

	first, deltas, ok := c.points.stretch(func(p *point) bool { return p.index <= index && p.stamp <= stamp })
	if !ok {
		return 0
	}
	return deltas.last(first, index)
}

package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// All channels share the horizon, so a yield for one channel's flood would take the history of the others too. Before it yields,
// a node therefore preserves that history: it appends a Preserve command with a copy of each quiet channel's events. The channel
// then has a horizon of its own, below that of the log, and keeps its points down to there. Readers treat it like any other
// history, except that they find an entry's events at its location (LocateEntry).
//
// Unlike a carried event, a preserved one is only history. No delivery reads it, it doesn't hold the floor, and it is gone once
// the horizon passes its location. Pending events thus always come first.
//
// Invariant: a channel's history has no gaps. Each of its entries from its first run up to the log's horizon is in a run, and
// every run's location is at or above that horizon.

// preservedRun says where the copy of a channel's events in the entries from..to-1 is. A channel's runs ascend, and don't overlap.
type preservedRun struct {
	from, to uint64
	location uint64 // entry of the Preserve command
}

// preservedAfter returns the number of the channel's runs that end at or before an entry.
func (c *channel) preservedAfter(index uint64) int {
	return sort.Search(len(c.preserved), func(i int) bool { return c.preserved[i].to > index })
}

// readableFrom returns the index below which the channel's events are gone, if the log has the given horizon.
func (c *channel) readableFrom(horizon uint64) uint64 {
	if len(c.preserved) == 0 {
		return horizon
	}
	return min(horizon, c.preserved[0].from)
}

// horizon is like readableFrom, but goes on down to the channel's last deleted event. A reader who has seen that one misses nothing.
func (c *channel) horizon(ofLog uint64) uint64 {
	from := c.readableFrom(ofLog)
	if entry, ok := c.lastEntryBelow(from); ok {
		return entry + 1
	}
	if first, ok := c.points.after(func(*point) bool { return false }); ok && first.seq > 1 {
		return from // the earlier points are pruned
	}

	// An earlier position may be from a deleted channel of the same name.
	return min(from, c.index)
}

// lastEntryBelow returns the last entry below index that has events of the channel, if the points still know it.
func (c *channel) lastEntryBelow(index uint64) (uint64, bool) {
	first, deltas, ok := c.points.stretch(func(p *point) bool { return p.index < index })
	return deltas.last(first, index-1), ok
}

// hasEventsIn reports whether the channel has events in the entries from..to-1.
func (c *channel) hasEventsIn(from, to uint64) bool {
	entry, ok := c.lastEntryBelow(to)
	return ok && entry >= from
}

// preserve makes the current entry the location of a range of a channel's entries.
func (s *state) preserve(p command.Preserve) command.PlainResult {
	// Even a rejected command has left its payloads in the log.
	if len(p.Parts) > 0 {
		s.noteCopySince(p.Parts[0].Stamp)
	}

	c := s.channels[p.ChannelIndex]
	switch {
	case c == nil:
		return command.PlainResult{Status: command.NoSuchChannel}
	case p.From >= p.To || p.To > s.entry.index:
		return command.PlainResult{Status: command.Malformed, Message: "preserve"}
	}

	// A yield may have come first. What it has taken can't come back, because the points are gone.
	run := preservedRun{from: max(p.From, c.readableFrom(s.horizon)), to: p.To, location: s.entry.index}
	if !c.hasEventsIn(run.from, run.to) {
		return command.PlainResult{Status: command.NotNeeded}
	}

	// The runs that it overlaps keep their events outside it. A rest without events would never be copied again, and so take
	// all earlier runs with it.
	first := c.preservedAfter(run.from)
	end := first
	replacement := []preservedRun{run}
	for ; end < len(c.preserved) && c.preserved[end].from < run.to; end++ {
		old := c.preserved[end]
		if c.hasEventsIn(old.from, run.from) {
			replacement = slices.Insert(replacement, 0, preservedRun{from: old.from, to: run.from, location: old.location})
		}
		if c.hasEventsIn(run.to, old.to) {
			replacement = append(replacement, preservedRun{from: run.to, to: old.to, location: old.location})
		}
	}

	s.markRunsDirty(c, c.preserved[first:end])
	s.markRunsDirty(c, replacement)
	c.preserved = slices.Replace(c.preserved, first, end, replacement...)
	return command.PlainResult{Status: command.OK}
}

// dropPreserved ends the channel's history at the newest event that the log's new horizon has taken. It must run before the
// points are pruned.
func (s *state) dropPreserved(c *channel) {
	kept := len(c.preserved)
	for ; kept > 0; kept-- {
		next := s.horizon
		if kept < len(c.preserved) {
			next = min(next, c.preserved[kept].from)
		}

		run := c.preserved[kept-1]
		followedByGap := run.to < next && c.hasEventsIn(run.to, next)
		if run.location < s.horizon || followedByGap {
			break
		}
	}

	s.markRunsDirty(c, c.preserved[:kept])
	c.preserved = slices.Delete(c.preserved, 0, kept)
}

func (s *state) markRunsDirty(c *channel, runs []preservedRun) {
	for _, run := range runs {
		s.markDirty(rowKey(tablePreserved, c.index, run.from))
	}
}

func markPreservedDirty(s *state, c *channel, _ table) { s.markRunsDirty(c, c.preserved) }

// appendPreserved encodes a run of preserved history.
//
//	key    channel, from
//	value  to n, location n
func appendPreserved(dst []byte, c *channel, id rowID) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(c.preserved, id.nums[1], func(r preservedRun, from uint64) int { return cmp.Compare(r.from, from) })
	if !ok {
		return dst, false
	}
	return wire.AppendUint(wire.AppendUint(dst, c.preserved[i].to), c.preserved[i].location), true
}

func readPreserved(_ *state, c *channel, id rowID, r *wire.Reader) {
	c.preserved = append(c.preserved, preservedRun{from: id.nums[1], to: r.Uint(), location: r.Uint()})
}

// HorizonOf returns the index from which on every event of a channel may be read. It is at or below Horizon.
func (m *Machine) HorizonOf(channelIndex uint64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if c := m.mu.channels[channelIndex]; c != nil {
		return c.horizon(m.mu.horizon)
	}
	return m.mu.horizon
}

// LocateEntry returns the entry from which to read the events that a channel has in the entry index. That is the entry itself,
// unless it is below Horizon. It reports false if the events are gone.
func (m *Machine) LocateEntry(channelIndex, index uint64) (location uint64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if index >= m.mu.horizon {
		return index, true
	}

	c := m.mu.channels[channelIndex]
	if c == nil || index < c.readableFrom(m.mu.horizon) || !c.hasEventsIn(index, index+1) {
		return 0, false
	}
	return c.preserved[c.preservedAfter(index)].location, true
}

package fsm

// This file tells package node/storage/retention what a yield would take, and so what to preserve. It changes no state.

// preservedOverhead is the most that a Preserve command adds to an event: its envelope, a request's header, and its position.
const preservedOverhead = 100

// historyBytesFrom returns what a copy of the channel's events from a point on takes, before compression.
func (c *channel) historyBytesFrom(p point) uint64 {
	return c.bytes - p.bytes + preservedOverhead*(c.seq+1-p.seq)
}

// historyBytesAfter is historyBytesFrom for the first point at or above index.
func (c *channel) historyBytesAfter(index uint64) uint64 {
	if p, ok := c.points.after(func(p *point) bool { return p.index < index }); ok {
		return c.historyBytesFrom(p)
	}
	return 0
}

// historyBytesAround is historyBytesFrom for the stretch that contains index, or else for the channel's first one.
func (c *channel) historyBytesAround(index uint64) uint64 {
	if p, ok := c.points.find(func(p *point) bool { return p.index <= index }); ok {
		return c.historyBytesFrom(p)
	}
	return c.historyBytesAfter(index)
}

// keptFrom returns the index from which on the channel's events are readable, within retention.keep and newer than the stamp
// since, or noIndex.
func (s *state) keptFrom(c *channel, since int64) uint64 {
	return max(c.readableFrom(s.horizon), c.kept(max(since, s.keepCutoff(c, s.stamp))))
}

// HistorySize is the size of one channel's events within retention.keep, in bytes before compression.
type HistorySize struct {
	Kept    int64
	Staying int64 // the part that a yield leaves in its original entries
}

// HistorySizes returns the size of each channel that has history after the stamp since, for a yield to index.
func (m *Machine) HistorySizes(index uint64, since int64) (sizes []HistorySize) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		if from := m.mu.keptFrom(c, since); from != noIndex {
			sizes = append(sizes, HistorySize{Kept: int64(c.historyBytesAround(from)), Staying: int64(c.historyBytesAfter(max(from, index)))})
		}
	}
	return sizes
}

// HistoryRange is a channel's events in the entries From..To-1.
type HistoryRange struct {
	ChannelIndex, From, To uint64
}

// HistoryAtRisk returns the ranges to preserve before a yield to index, so that each channel keeps the newest share bytes of its
// history after the stamp since. It also returns an upper bound on their size.
func (m *Machine) HistoryAtRisk(index uint64, share, since int64) (ranges []HistoryRange, bytes int64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		withinShare, ok := c.points.after(func(p *point) bool { return c.historyBytesFrom(*p) > uint64(share) })
		if !ok {
			continue
		}

		for _, r := range c.historyAtRisk(max(m.mu.keptFrom(c, since), withinShare.index), index) {
			ranges = append(ranges, r)
			bytes += int64(c.historyBytesAround(r.From) - c.historyBytesAfter(r.To))
		}
	}
	return ranges, bytes
}

// historyAtRisk returns the ranges of the channel's events from an entry on whose locations are below index. It joins
// neighbours, so that the copies of many yields become one.
func (c *channel) historyAtRisk(from, index uint64) (ranges []HistoryRange) {
	add := func(to uint64) {
		if from < to && c.hasEventsIn(from, to) {
			ranges = append(ranges, HistoryRange{ChannelIndex: c.index, From: from, To: to})
		}
	}

	for _, run := range c.preserved[c.preservedAfter(from):] {
		if run.from >= index {
			break
		}
		if isSafe := run.location >= index; isSafe {
			add(run.from)
			from = run.to
		}
	}
	add(index)
	return ranges
}

package fsm

import "slices"

// HistorySpan describes the events in a part of the log that are still within their channels' retention.keep. It is zero
// if there are none. The state only knows the times of points, so Oldest can be up to a minute early, and Expires up to
// a minute late.
type HistorySpan struct {
	Oldest  int64 // the stamp of the oldest event
	Expires int64 // the stamp at which retention.keep has ended for all of them
}

// HistoryIn returns the span of the history in the log entries first to last, as of the stamp now. It reads no entries,
// so it also works for those that this node lacks.
func (m *Machine) HistoryIn(first, last uint64, now int64) HistorySpan {
	if first > last {
		return HistorySpan{}
	}

	m.mu.RLock()
	defer m.mu.RUnlock()

	var span HistorySpan
	for _, c := range m.mu.order {
		from := min(max(first, m.mu.horizon), c.firstPreservedIn(first, last))
		oldest, newest, ok := c.stampsIn(max(from, c.kept(m.mu.keepCutoff(c, now))), last)
		if !ok {
			continue
		}

		if span.Oldest == 0 || oldest < span.Oldest {
			span.Oldest = oldest
		}
		span.Expires = max(span.Expires, m.mu.calendar.Add(newest, c.spec.Retention.Keep.Duration()))
	}
	return span
}

// firstPreservedIn returns the start of the channel's first run that is located in the entries first to last, or noIndex.
func (c *channel) firstPreservedIn(first, last uint64) uint64 {
	for _, run := range c.preserved {
		if first <= run.location && run.location <= last {
			return run.from
		}
	}
	return noIndex
}

// KeepsEventsBelow reports whether raising the horizon to index would take an event that is within its channel's retention.keep
// at the stamp now, and was accepted after the stamp since. It never reports that wrongly. If index divides a stretch, though, only
// the stretch's first event counts, which is up to a minute older than the others.
func (m *Machine) KeepsEventsBelow(index uint64, since, now int64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	return slices.ContainsFunc(m.mu.order, func(c *channel) bool {
		entry, stamp, ok := c.lastEventBelow(index)
		taken := entry >= m.mu.horizon || c.firstPreservedIn(0, index-1) != noIndex
		return ok && taken && stamp > max(since, m.mu.keepCutoff(c, now))
	})
}

// lastEventBelow returns the last entry below index that has events of the channel, and a lower bound on its stamp.
func (c *channel) lastEventBelow(index uint64) (entry uint64, stamp int64, ok bool) {
	beginsBelow := func(p *point) bool { return p.index < index }
	begin, entries, ok := c.points.stretch(beginsBelow)
	if !ok {
		return 0, 0, false
	}

	// The state has the stamps of a stretch's first and last event only.
	entry = entries.last(begin, index-1)
	if endsLater := entries.last(begin, noIndex) > entry; endsLater {
		start, _ := c.points.find(beginsBelow)
		return entry, start.stamp, true
	}
	if next, ok := c.points.after(beginsBelow); ok {
		return entry, next.prev, true
	}
	return entry, c.lastStamp, true
}

// stampsIn returns bounds on the stamps of the channel's events in the log entries first to last, if there are any.
func (c *channel) stampsIn(first, last uint64) (oldest, newest int64, ok bool) {
	beginsByLast := func(p *point) bool { return p.index <= last }
	begin, entries, ok := c.points.stretch(beginsByLast)
	if !ok || entries.last(begin, last) < first {
		return 0, 0, false
	}

	newest = c.lastStamp
	if next, ok := c.points.after(beginsByLast); ok {
		newest = next.prev
	}

	// The oldest event is in the stretch around first, unless that stretch has ended by then.
	beginsByFirst := func(p *point) bool { return p.index <= first }
	start, _ := c.points.find(beginsByFirst)
	if begin, entries, ok := c.points.stretch(beginsByFirst); !ok || entries.last(begin, last) < first {
		start, _ = c.points.after(beginsByFirst)
	}
	return start.stamp, newest, true
}

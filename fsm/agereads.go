package fsm

import "penstock/internal/delivery"

// OldestPending returns the stamp at which the emitter's oldest pending event was accepted, or false if there is
// none. It reads no log, so the stamp may be that of the point before the event: up to pointSpan too early.
func (m *Machine) OldestPending(ref delivery.EmitterRef) (stamp int64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e == nil || e.pending() == 0 {
		return 0, false
	}
	c, seq := e.ch, e.low+1
	if i := c.carried.from(seq); i < len(c.carried.runs) {
		run := c.carried.runs[i].info()
		first := run.First
		for _, span := range run.Spans {
			if first <= seq && seq < first+uint64(span.Count) {
				return span.Stamp, true
			}
			first += uint64(span.Count)
		}
	}
	p, ok := c.pointAt(seq)
	return p.stamp, ok
}

// IndexBefore returns a log index below which all events of the channel are older than stamp. It is 0 if the state
// knows none.
func (m *Machine) IndexBefore(channelIndex uint64, stamp int64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.channels[channelIndex]
	if c == nil {
		return 0
	}
	p, _ := c.points.find(func(p *point) bool { return p.stamp < stamp })
	return p.index
}

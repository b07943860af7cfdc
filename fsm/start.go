package fsm

import "strconv"

// Reach compares the events that a new emitter's start asks for with those that the emitter would get.
type Reach struct {
	// FirstSeq is the first event that the emitter would get.
	FirstSeq uint64
	// MissedFrom is 0 if that is early enough. Otherwise it is the log index from which the channel still has events that were
	// asked for. Only a replay reaches those, because an emitter can't start below the floor.
	MissedFrom uint64
}

// ReachOf returns what an emitter with this start would get if it were created at the stamp now.
func (m *Machine) ReachOf(channelIndex uint64, start string, now int64) Reach {
	horizon := m.HorizonOf(channelIndex)

	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return Reach{FirstSeq: 1}
	}

	first := m.mu.startPoint(c, start)
	reach := Reach{FirstSeq: first.seq}
	if start == startLatest {
		return reach
	}

	asked, _ := strconv.ParseUint(start, 10, 64) // 0 for earliest
	from := max(asked, horizon, c.kept(m.mu.keepCutoff(c, now)))

	// Another emitter's floor point may lie inside a stretch, so only the entries before it count.
	entry, deltas, anyBefore := c.points.stretch(func(p *point) bool { return p.seq < first.seq })
	if anyBefore && deltas.last(entry, first.index-1) >= from {
		reach.MissedFrom = from
	}
	return reach
}

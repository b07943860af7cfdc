package fsm

import (
	"strconv"

	"penstock/fsm/command"
)

// MissedFrom returns 0 if an emitter that is created at the stamp now would get all the stored events that its start asks for.
// Otherwise it returns the log index from which the channel still has such events. Only a replay reaches those, because an
// emitter can't start below the floor.
func (m *Machine) MissedFrom(channelIndex uint64, start string, now int64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.missedFrom(m.mu.channels[channelIndex], start, now)
}

// missedFrom is MissedFrom. c is nil for a new channel.
func (s *state) missedFrom(c *channel, start string, now int64) uint64 {
	if c == nil || start == startLatest || start == "" {
		return 0
	}

	first := s.startPoint(c, start)
	asked, _ := strconv.ParseUint(start, 10, 64) // 0 for earliest
	from := max(asked, c.horizon(s.horizon), c.kept(s.keepCutoff(c, now)))

	// Another emitter's floor point may lie inside a stretch, so only the entries before it count.
	entry, deltas, anyBefore := c.points.stretch(func(p *point) bool { return p.seq < first.seq })
	if anyBefore && deltas.last(entry, first.index-1) >= from {
		return from
	}
	return 0
}

// putChecked applies a spec, unless one of its new emitters would miss events.
func (s *state) putChecked(p command.CheckedPut) command.ChannelResult {
	want, err := s.parseSpec(p.Put.Spec)
	c := s.names[want.Name]
	if err != nil || c == nil {
		return s.putUnlessReserved(p.Put)
	}

	for _, e := range want.Emitters {
		isNew := !e.Draining && c.emitterNamed(e.Name) == nil
		if isNew && s.missedFrom(c, e.Start, s.stamp) != 0 {
			message := "emitters[" + e.Name + "].start: " + e.Start + " would miss events that the channel still has"
			return command.ChannelResult{Status: command.Conflict, Index: c.index, Version: c.version, Message: message}
		}
	}
	return s.putUnlessReserved(p.Put)
}

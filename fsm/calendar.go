package fsm

import (
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/calendar"
)

// Calendar returns the conversion between stamps and the times that people read and type.
func (m *Machine) Calendar() calendar.Calendar {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.calendar
}

func (s *state) changeCalendar(c command.Calendar) command.PlainResult {
	change := calendar.Change(c)
	if !change.Valid() {
		return command.PlainResult{Status: command.Malformed, Message: "the time is not between the years 1970 and 2116"}
	}

	changed := s.calendar.With(change, s.stamp)
	if changed.Revision == s.calendar.Revision {
		return command.PlainResult{Status: command.OK}
	}
	s.calendar = changed
	s.markDirty(rowKey(tableCalendar, 0))

	// The owners of emitters must compute their due times again.
	for _, ch := range s.order {
		s.entry.news.setupOf(ch)
	}
	return command.PlainResult{Status: command.OK}
}

// appendCalendar encodes the table's only row. It exists from the first change on.
//
//	key    0
//	value  revision n | offset z | set back z | jump since z | stopped b | count n | { at z | length z } |
//	       count n | { at z | previous offset z }
func appendCalendar(dst []byte, s *state, _ rowID) ([]byte, bool) {
	c := &s.calendar
	if c.Revision == 0 {
		return dst, false
	}

	dst = wire.AppendUint(dst, c.Revision)
	dst = wire.AppendInt(dst, int64(c.Offset))
	dst = wire.AppendInt(dst, c.SetBack)
	dst = wire.AppendInt(dst, c.Jump.Since)
	dst = wire.AppendBool(dst, c.Jump.Stopped)

	dst = wire.AppendUint(dst, uint64(len(c.Outages)))
	for _, outage := range c.Outages {
		dst = wire.AppendInt(dst, outage.At)
		dst = wire.AppendInt(dst, int64(outage.Length))
	}

	dst = wire.AppendUint(dst, uint64(len(c.Corrections)))
	for _, correction := range c.Corrections {
		dst = wire.AppendInt(dst, correction.At)
		dst = wire.AppendInt(dst, int64(correction.Previous))
	}
	return dst, true
}

func readCalendar(s *state, _ rowID, r *wire.Reader) {
	c := &s.calendar
	c.Revision = r.Uint()
	readDuration(r, &c.Offset)
	c.SetBack = r.Int()
	c.Jump = calendar.Jump{Since: r.Int(), Stopped: r.Bool()}

	for range r.Count(2) {
		outage := calendar.Outage{At: r.Int()}
		readDuration(r, &outage.Length)
		c.Outages = append(c.Outages, outage)
	}

	for range r.Count(2) {
		correction := calendar.Correction{At: r.Int()}
		readDuration(r, &correction.Previous)
		c.Corrections = append(c.Corrections, correction)
	}
}

// readDuration is generic because the state machine must not import package time.
func readDuration[D ~int64](r *wire.Reader, d *D) { *d = D(r.Int()) }

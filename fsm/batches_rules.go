package fsm

import (
	"math"

	"penstock/fsm/command"
)

// openBatch counts the events since the last cut. since is the stamp of the first one.
type openBatch struct {
	events, bytes uint64
	since         int64
}

// cutOpen closes the open batch.
func (s *state) cutOpen(e *emitter) {
	if e.open.events == 0 {
		return
	}

	s.markDirty(e.batches.add(e, e.cut+1, e.open.events, 1))
	s.markDirty(e.rowProgress)
	e.cut += e.open.events
	e.open = openBatch{}
	s.entry.news.work(e)
}

// forgetBatches frees the chunks that are no longer needed after events in first..last were resolved. That includes
// chunks above the low-water mark, because the list would otherwise grow for as long as one old event is pending.
func (s *state) forgetBatches(e *emitter, first, last uint64) {
	list := &e.batches
	for _, row := range list.prune(e.low) {
		s.markDirty(row)
	}

	// Start one event earlier, because the previous chunk may have been resolved before it was closed.
	for seq := max(first, 1) - 1; seq <= last; {
		i := list.chunkFrom(seq)
		if i >= len(list.chunks)-1 {
			return
		}
		c := list.chunks[i]
		seq = c.last + 1

		// Checking the last event first saves the scan while a backlog is delivered in order.
		if list.collapsed(i) || !e.has(c.last) || e.nextUnresolved(c.first, c.last) <= c.last {
			continue
		}
		for _, row := range list.collapse(i) {
			s.markDirty(row)
		}
	}
}

// due reports whether the open batch is past its linger time.
func (e *emitter) due(stamp int64) bool {
	return e.open.events > 0 && stamp-e.open.since >= int64(e.spec.Batch.Linger)
}

// gather adds an event of the given size to the open batch, and cuts at the spec's limits.
func (s *state) gather(e *emitter, bytes uint64) {
	limit := &e.spec.Batch
	if limit.Bytes > 0 && e.open.events > 0 && e.open.bytes+bytes > uint64(limit.Bytes) {
		s.cutOpen(e)
	}

	if e.open.events == 0 {
		e.open.since = s.stamp
	}
	e.open.events++
	e.open.bytes += bytes

	atEventLimit := e.open.events >= uint64(max(limit.Events, 1))
	atByteLimit := limit.Bytes > 0 && e.open.bytes >= uint64(limit.Bytes)
	if atEventLimit || atByteLimit {
		s.cutOpen(e)
	}
}

// gatherSingles adds count events as one batch each.
func (s *state) gatherSingles(e *emitter, count uint64) {
	s.cutOpen(e)
	s.markDirty(e.batches.add(e, e.cut+1, 1, count))
	e.cut += count
	s.entry.news.work(e)
}

// single reports whether every event is its own batch.
func (e *emitter) single() bool { return e.spec.Batch.Events <= 1 }

// cutBacklog divides existing events into batches for an emitter that starts in the past. Only the sizes
// between points are known, so a range over the byte limit is split evenly.
func (s *state) cutBacklog(e *emitter) {
	c := e.ch
	if e.single() {
		s.markDirty(e.batches.add(e, e.cut+1, 1, c.seq-e.cut))
		e.cut = c.seq
		return
	}

	from := e.floorPoint
	for from.seq <= c.seq {
		to, ok := c.points.after(func(p *point) bool { return p.seq <= from.seq })
		if !ok {
			to = c.tip()
		}
		s.gatherStretch(e, to.seq-from.seq, to.bytes-from.bytes)
		from = to
	}

	s.cutOpen(e)
}

// gatherStretch adds a stretch of events of which only the total size is known.
func (s *state) gatherStretch(e *emitter, events, bytes uint64) {
	limit := &e.spec.Batch
	maxEvents := uint64(max(limit.Events, 1))
	if e.open.events+events > maxEvents || (limit.Bytes > 0 && e.open.bytes+bytes > uint64(limit.Bytes)) {
		s.cutOpen(e)
	}

	part := min(events, maxEvents)
	if limit.Bytes > 0 && bytes > uint64(limit.Bytes) {
		parts := min((bytes+uint64(limit.Bytes)-1)/uint64(limit.Bytes), events)
		part = min(part, max(events/parts, 1))
	}

	average := bytes / events
	for events > 0 {
		n := min(part, events)
		e.open.events += n
		e.open.bytes += average * n
		e.open.since = s.stamp

		events -= n
		if events > 0 {
			s.cutOpen(e)
		}
	}
}

// tick closes the batches that are past their linger time, and removes drained emitters.
func (s *state) tick(command.Tick) command.PlainResult {
	for _, c := range s.active {
		c.retireDrained(s)
		for _, e := range c.emitters {
			if e.due(s.stamp) {
				s.cutOpen(e)
			}
		}
	}
	return command.PlainResult{Status: command.OK}
}

// NextTick returns the stamp from which on an open batch is overdue, or 0 if an emitter has drained. The leader then
// proposes a Tick. It returns math.MaxInt64 if nothing waits for one.
func (m *Machine) NextTick() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	next := int64(math.MaxInt64)
	for _, c := range m.mu.active {
		for _, e := range c.emitters {
			if e.drained(m.mu.state) {
				return 0
			}
			if e.open.events > 0 {
				next = min(next, e.open.since+int64(e.spec.Batch.Linger))
			}
		}
	}
	return next
}

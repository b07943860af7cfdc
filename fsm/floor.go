package fsm

import "penstock/fsm/command"

// Applying an entry doesn't make it dispensable, because the state holds no payloads. Two indexes, which every node
// computes alike, say which entries are still needed. Each is the first entry of the part to its right:
//
//	                horizon       <=        floor             applied index
//	-------------------+----------------------+---------------------+---> log indexes
//	  no longer read   |  kept as history     |  kept for deliveries
//
// Three things hold back the floor: the floorPoint of each emitter whose pending batches still need an event in its
// original entry (emitter.go), the entry of each open dead letter or poison event that was not carried, and the location
// of each carried run (carried.go). Without any of them, the floor is the index after the applied one.
//
// The horizon follows the floor once per second of cluster time, as far as retention.keep and replay jobs allow. A Yield
// command can raise the horizon further, but never above the floor. A channel's history outlasts that if it was
// preserved (preserved.go).
//
// Invariant: horizon <= floor, and neither ever decreases. This package deletes no log itself. Package
// node/storage/retention does that, and also has to keep what Raft still needs.

// floor returns the lowest index that deliveries still need (I3), or the next index if they need none. It is
// at or below the current location of every pending delivery and open dead letter.
//
// The floor never decreases. A busy emitter's point only rises, and an idle one restarts at the current
// entry. A new dead letter is at or above the point that held its delivery. Carried events move to the
// current entry. A new emitter starts at or above the floor.
func (s *state) floor() uint64 {
	floor := min(s.index+1, s.locations.lowest())
	for _, c := range s.active {
		for _, e := range c.emitters {
			if e.resolvedOrCarriedTo() < c.seq {
				floor = min(floor, e.floorPoint.index)
			}
			floor = min(floor, e.oldestLetter())
		}
	}
	return floor
}

// Kept returns the lowest index that retention.keep requires. It rises over time.
func (m *Machine) Kept() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.keptAll()
}

func (s *state) keptAll() uint64 {
	h := uint64(noIndex)
	for _, c := range s.order {
		h = min(h, c.kept(s.keepCutoff(c, s.stamp)))
	}
	return h
}

// moveHorizon raises the horizon as far as the floor, retention.keep and replay jobs allow.
func (s *state) moveHorizon() {
	s.raiseHorizon(min(s.floor(), s.keptAll(), s.jobs.kept(s.channels)))
}

// yield raises the horizon regardless of retention.keep and replay jobs, but not above the floor.
func (s *state) yield(y command.Yield) command.PlainResult {
	s.raiseHorizon(min(y.Index, s.floor()))
	return command.PlainResult{Status: command.OK}
}

// raiseHorizon forgets everything below h, apart from preserved history. The horizon never decreases, even if keep is extended later.
func (s *state) raiseHorizon(h uint64) {
	if h <= s.horizon {
		return
	}

	s.horizon = h
	s.markDirty(rowClock)

	for _, c := range s.order {
		s.dropPreserved(c)
		for _, row := range c.points.prune(c.readableFrom(h)) {
			s.markDirty(row)
		}
	}

	for len(s.rejectIndexes) > 0 && s.rejectIndexes[0] < h {
		index := s.rejectIndexes[0]
		delete(s.rejects, index)
		s.markDirty(rowKey(tableRejects, index))
		s.rejectIndexes = s.rejectIndexes[1:]
	}
}

// keepCutoff returns the stamp up to which the channel's retention.keep has ended at now.
func (s *state) keepCutoff(c *channel, now int64) int64 {
	return s.calendar.Add(now, -c.spec.Retention.Keep.Duration())
}

// kept returns the index of the first point with events newer than cutoff.
func (c *channel) kept(cutoff int64) uint64 {
	if c.lastStamp <= cutoff {
		return noIndex
	}

	// The last point with prev <= cutoff begins the first stretch to keep: every stretch before it ends by
	// then.
	if p, ok := c.points.find(func(p *point) bool { return p.prev <= cutoff }); ok {
		return p.index
	}
	if p, ok := c.points.after(func(*point) bool { return false }); ok {
		return p.index
	}
	return noIndex
}

// Floor returns the lowest index that is still needed; the applied index + 1 when none is. It never goes down.
func (m *Machine) Floor() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.floor()
}

// Horizon returns the lowest index that may be read, at or below Floor. It never goes down and is the same on
// every node.
func (m *Machine) Horizon() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.horizon
}

// Passed returns the index below which the running emitters of a node have no pending event. It is at most the applied
// index.
func (m *Machine) Passed(node string) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	passed := m.mu.index
	for _, c := range m.mu.active {
		for _, e := range c.emitters {
			if e.resolvedOrCarriedTo() < c.seq && e.owner == node && !m.mu.stopped(&e.placement) {
				passed = min(passed, e.floorPoint.index)
			}
		}
	}
	return passed
}

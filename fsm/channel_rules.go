package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// putChannel creates or updates a channel. An identical canonical spec changes nothing, not even the version.
//
// Emitters are matched by name. An existing one keeps its creation index, owner, epoch and progress, even if
// its kind changes. A new one has its start resolved now. A removed one must have no pending or dead
// deliveries, unless Discard is set. Changing or removing an emitter closes its open batch
// (docs/internals/design/delivery.md#batches).
func (s *state) putChannel(p command.ChannelPut) command.ChannelResult {
	want, err := s.parseSpec(p.Spec)
	if err != nil || want.Name == "" {
		return command.ChannelResult{Status: command.Malformed, Message: fmt.Sprintf("spec: %v", err)}
	}

	c := s.names[want.Name]
	if res, rejected := s.rejectPut(c, &want, p); rejected {
		return res
	}
	if c != nil && bytes.Equal(c.canonical, p.Spec) {
		return command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version}
	}

	removal := s.removal(c, want.Emitters)
	if c == nil {
		c = newChannel(s.create())
		c.spec.Name = want.Name
		s.insertChannel(c)
		s.markDirty(c.rowGenerations)
	}

	s.lengthenDedup(c, &want)
	s.noteDefaultType(c, want.Type)
	old := c.emitters
	barriers := c.barriersFor(&want)
	parkedBefore := parkingOf(&c.spec, s.feature)
	c.spec = want
	c.canonical = bytes.Clone(p.Spec)
	c.version++
	// Keep the old list until the new one is complete, because new emitters start from the floor it holds.
	next := make([]*emitter, 0, len(want.Emitters))
	for i := range want.Emitters {
		if w := &want.Emitters[i]; w.Draining && c.emitterNamed(w.Name) == nil {
			continue // it has drained already
		}
		next = append(next, s.putEmitter(c, &c.spec.Emitters[i]))
	}
	c.emitters = next
	s.beginParking(c, parkedBefore)

	for _, e := range old {
		if !slices.Contains(c.emitters, e) {
			s.retireEmitter(c, e)
		}
	}

	s.setBarriers(c, barriers)
	s.putSources(c)
	s.dropCarried(c, 1, c.seq)

	if !dedups(&c.spec) {
		// Events are no longer checked against the old keys, so those keys would give wrong results later.
		for len(c.dedup.generations) > 0 {
			s.dropGeneration(c)
		}
	}

	wasRejecting := c.dedupUse.reject
	s.countDedup(c)
	if !wasRejecting {
		s.fitRejecting(c)
	}

	s.markDirty(c.rowSpec)
	s.markDirty(c.rowTally)
	s.activate(c)
	s.entry.news.setupOf(c)
	return command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version, Changed: true, Message: removal.Describe(), Losses: removal.Losses}
}

// rejectPut returns a failure and true if the spec cannot be applied. c is nil for a new channel.
func (s *state) rejectPut(c *channel, want *spec.Channel, p command.ChannelPut) (command.ChannelResult, bool) {
	var res command.ChannelResult
	var version uint64
	if c != nil {
		res.Index = c.index
		res.Version = c.version
		version = c.version
	}

	switch {
	case p.IfVersion == command.IfAbsent && c != nil:
		res.Status, res.Message = command.VersionMismatch, "the channel exists"
	case s.queueConflict(want) != "":
		res.Status, res.Message = command.Malformed, s.queueConflict(want)
	case p.IfVersion != 0 && p.IfVersion != command.IfAbsent && p.IfVersion != version:
		res.Status = command.VersionMismatch
		res.Message = fmt.Sprintf("the channel's version is %d, not %d", version, p.IfVersion)
	case len(want.Emitters) > maxEmitters:
		res.Status, res.Message = command.TooMany, fmt.Sprintf("more than %d emitters", maxEmitters)
	case c == nil && len(s.channels) >= maxChannels:
		res.Status, res.Message = command.TooMany, fmt.Sprintf("more than %d channels", maxChannels)
	case c != nil && c.selectionOverflow(want) != "":
		res.Status, res.Message = command.TooMany, c.selectionOverflow(want)
	case c != nil && !p.Discard:
		res.Message = strings.Join(s.removal(c, want.Emitters).Deliveries, "; ")
		if res.Message != "" {
			res.Status = command.HasDeliveries
		}
	}

	if res.Status == 0 {
		res.Status, res.Message = s.rejectSources(c, want)
	}
	return res, res.Status != 0
}

// putEmitter updates or creates the emitter with the given name.
func (s *state) putEmitter(c *channel, want *spec.Emitter) *emitter {
	if e := c.emitterNamed(want.Name); e != nil {
		routingDiffers := e.routingDiffers(&c.spec, want)
		if routingDiffers || !sameEmitter(&e.spec, want) {
			s.cutOpen(e)
			if routingDiffers {
				e.changeRouting(s, want.Selection())
			}
			s.setSpec(e, want)
		}
		s.markDirty(e.rowProgress)
		return e
	}

	e := newEmitter(c, s.create(), want.Name)
	s.setSpec(e, want)
	s.timePause(e) // The cluster may be held.

	e.floorPoint = s.startPoint(c, want.Start)
	e.start = e.floorPoint.seq - 1
	e.low = e.start
	e.cut = e.start
	s.markDirty(e.rowEmitter)
	s.markDirty(e.rowProgress)

	if c.seq > e.start {
		s.cutBacklog(e)
		s.advanceFloorPoint(e) // its first events may be carried already
	}
	return e
}

// retireEmitter removes an emitter and discards its open deliveries. The ledger keeps its final row.
func (s *state) retireEmitter(c *channel, e *emitter) {
	s.cutOpen(e)

	row := e.ledger()
	if e.drained(s) { // only events that it does not want are undecided
		row.Filtered += row.Pending
		row.Pending = 0
	}
	row.Discarded += row.Pending + row.Dead + row.Poison
	row.Pending = 0
	row.Dead = 0
	row.Poison = 0
	row.Removed = true

	c.retired = append(c.retired, row)
	if extra := len(c.retired) - maxRetired; extra > 0 {
		c.retired = slices.Delete(c.retired, 0, extra)
	}
	s.markDirty(c.rowRetired)

	s.forget(e)
}

// rejectDelete reports whether the command must leave c, which may be nil, as it is.
func (s *state) rejectDelete(c *channel, d command.ChannelDelete) (command.ChannelResult, bool) {
	if c == nil {
		return command.ChannelResult{Status: command.NoSuchChannel, Message: "no channel of that name"}, true
	}

	res := command.ChannelResult{Index: c.index, Version: c.version}
	if d.IfIndex != 0 && (d.IfIndex != c.index || d.IfVersion != c.version) {
		res.Status, res.Message = command.VersionMismatch, "the channel has changed"
		return res, true
	}
	if why := strings.Join(s.removal(c, nil).Deliveries, "; "); why != "" && !d.Discard {
		res.Status, res.Message = command.HasDeliveries, why
		return res, true
	}
	return res, false
}

// deleteChannel removes a channel and all its state.
func (s *state) deleteChannel(d command.ChannelDelete) command.ChannelResult {
	c := s.names[d.Name]
	if res, rejected := s.rejectDelete(c, d); rejected {
		return res
	}

	res := command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version, Changed: true}
	removal := s.removal(c, nil)
	res.Losses = removal.Losses
	res.Message = removal.Describe()

	for _, e := range c.emitters {
		s.forget(e)
	}

	s.removeSources(c, func(string) bool { return false })
	s.markChannelDirty(c)
	s.uncountDedup(c)
	s.removeChannel(c)

	s.entry.news.setupOf(c)
	return res
}

// forget removes the claims, job and dead-letter ids of an emitter that is being deleted.
func (s *state) forget(e *emitter) {
	s.unlistQueue(e)
	s.endClaims(e, "the emitter was removed")

	if j := s.jobs.using(e.ref()); j != nil {
		s.endJob(j, command.JobAborted, "emitter "+e.name+" was removed")
	}
	for _, j := range s.jobs {
		if j.TargetRef() == e.ref() {
			s.jobStopped(j) // No owner is left to report that.
		}
	}

	for _, d := range e.letters {
		for i := range d.letters {
			delete(s.open, s.letterID(e.ref(), d.letters[i].position))
		}
	}

	s.markEmitterDirty(e)
}

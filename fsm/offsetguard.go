package fsm

import (
	"slices"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// A restore or a recovery can lose events that a running producer believes to be stored. Its next request would move its
// offset past them, and no later run would send them again. So each producer's offset is then guarded until a request shows
// that the producer goes on from the stored offset. Any other request still has its events accepted, but its offset is held
// back. An offset that is too low only costs duplicates, so a request that leaves doubt does not count.
//
// A producer that began after the backup has no offset in the state, and its channel may be missing too. Unknown offsets are
// therefore guarded as if they were 0:0. That also affects producers that really are new, so it ends after newOffsetsGuardedFor.
//
// Sources are not guarded, because they resume from the stored offsets whenever they start.
//
// A command starts the guard. If it followed from the fork, an upgrade would hold back the producers of a cluster that was
// restored long ago.

const newOffsetsGuardedFor = 7 * 24 * 60 * 60 * second

// guardState is stored, so the numbers never change.
type guardState uint8

const (
	guardWaiting  guardState = 0 // no request has tried to move the offset
	guardHolding  guardState = 1
	guardReleased guardState = 2 // only for offsets that the state doesn't have, which would otherwise be guarded as unknown
)

type offsetGuard struct {
	state   guardState
	offered event.SourceOffset // by the last request that was held back
	since   int64              // the stamp of the first such request
}

// wholeSource is the key under which the release of all partitions of a source is kept. No offset has an empty source.
func wholeSource(source string) offsetID { return offsetID{partition: source} }

// GuardOffsets returns the commands for the first entry after a restore or a recovery at the stamp now. They raise the feature
// level as far as the guard needs, because a request could otherwise arrive before the leader does that.
func GuardOffsets(now int64) []command.Command {
	return []command.Command{
		command.Feature{Level: OffsetGuardLevel},
		command.OffsetGuard{At: now},
	}
}

// OffsetGuardLevel is the feature level that GuardOffsets leads to.
const OffsetGuardLevel = secondLevel

func (s *state) guardOffsets(g command.OffsetGuard) command.PlainResult {
	s.newOffsetsGuardedUntil = max(s.stamp, g.At) + newOffsetsGuardedFor
	s.markDirty(rowGuard)

	for _, c := range s.order {
		// An earlier release says nothing about what has been lost this time.
		for id, guard := range c.guards {
			if guard.state == guardReleased {
				s.dropGuard(c, id)
			}
		}

		for id := range c.offsets {
			if _, guarded := c.guards[id]; !guarded && !c.spec.HasSource(id.source) {
				s.setGuard(c, id, offsetGuard{state: guardWaiting})
			}
		}
	}
	return command.PlainResult{Status: command.OK}
}

func (s *state) isGuarded(c *channel, id offsetID) bool {
	if guard, ok := c.guards[id]; ok {
		return guard.state != guardReleased
	}
	if s.stamp >= s.newOffsetsGuardedUntil || c.offsets[id] != nil {
		return false
	}

	_, released := c.guards[wholeSource(id.source)]
	return !released
}

// commitProducerOffset merges the offset of a request, unless it might jump over lost events. events counts all events of the
// request, including duplicates and poison, because the producer has counted those too.
func (s *state) commitProducerOffset(c *channel, o *event.Offset, events int) {
	id := offsetID{o.Source, o.Partition}
	if !s.isGuarded(c, id) {
		s.dropGuard(c, id)
		s.mergeOffset(c, o)
		return
	}

	var stored event.SourceOffset
	have := c.offsets[id]
	if have != nil {
		stored = have.value
	}

	switch {
	case c.continues(stored, c.guards[id], o.SourceOffset, uint64(events)):
		s.dropGuard(c, id)
	case o.IsAheadOf(stored):
		s.holdBack(c, id, o.SourceOffset)
		return
	default:
		// A repeated request skips nothing, but it doesn't show where its producer is now, so the guard stays.
	}
	s.mergeOffset(c, o)
}

// continues reports whether a request with the offset next leaves nothing out after the offset stored.
func (c *channel) continues(stored event.SourceOffset, guard offsetGuard, next event.SourceOffset, events uint64) bool {
	if events == 0 {
		return next.Position == stored.Position && next.Record == stored.Record
	}

	// A producer that leaves the second number at 0 may be counting in the first.
	from, to, held := stored.Record, next.Record, guard.offered.Record
	countsPositions := from == 0 && to == 0
	if countsPositions {
		from, to, held = stored.Position, next.Position, guard.offered.Position
	}
	if to <= from {
		return false
	}
	if c.spec.Split == "" && !countsPositions {
		return to-from <= events
	}

	// The producer counts either its requests or their events. Many events must not make up for lost requests, so they have to
	// fit exactly, and not by the chance that a producer which is held back has come just that far.
	followsHeldRequest := guard.state == guardHolding && to == held+1
	return to-from == 1 || (to-from == events && !followsHeldRequest)
}

func (s *state) holdBack(c *channel, id offsetID, offered event.SourceOffset) {
	guard, known := c.guards[id]
	if !known && len(c.guards) >= 2*MaxOffsets { // the stored offsets, and as many unknown ones
		return
	}

	if guard.state != guardHolding {
		guard = offsetGuard{state: guardHolding, since: s.stamp}
	}
	guard.offered = offered
	s.setGuard(c, id, guard)
}

// releaseOffsets ends guards. It moves no offset, so a producer that starts afterwards still resends what was lost.
func (s *state) releaseOffsets(r command.OffsetRelease) command.PlainResult {
	c := s.names[r.Channel]
	if c == nil {
		return command.PlainResult{Status: command.NoSuchChannel}
	}
	ids := c.releasedBy(r)
	if len(ids) == 0 {
		return command.PlainResult{Status: command.VersionMismatch}
	}

	for _, id := range ids {
		if c.offsets[id] == nil && !r.WholeSource {
			s.setGuard(c, id, offsetGuard{state: guardReleased})
		} else {
			s.dropGuard(c, id)
		}
	}
	if r.WholeSource {
		s.setGuard(c, wholeSource(r.Source), offsetGuard{state: guardReleased})
	}
	return command.PlainResult{Status: command.OK}
}

// releasedBy returns the guarded offsets that r selects, in no order.
func (c *channel) releasedBy(r command.OffsetRelease) (ids []offsetID) {
	for id, guard := range c.guards {
		selected := id.source == r.Source && (r.WholeSource || id.partition == r.Partition)
		if selected && guard.state != guardReleased {
			ids = append(ids, id)
		}
	}
	return ids
}

func (s *state) setGuard(c *channel, id offsetID, guard offsetGuard) {
	c.guards[id] = guard
	s.markDirty(offsetRow(tableOffsetGuards, c.index, id))
}

func (s *state) dropGuard(c *channel, id offsetID) {
	if _, ok := c.guards[id]; ok {
		delete(c.guards, id)
		s.markDirty(offsetRow(tableOffsetGuards, c.index, id))
	}
}

// appendOffsetGuard encodes the guard of an offset.
//
//	key    as that of the offset
//	value  state n, since z, the offered offset in 24 bytes
func appendOffsetGuard(dst []byte, c *channel, id rowID) ([]byte, bool) {
	key, err := parseOffsetID(id.key)
	guard, ok := c.guards[key]
	if err != nil || !ok {
		return dst, false
	}

	dst = wire.AppendInt(wire.AppendUint(dst, uint64(guard.state)), guard.since)
	return guard.offered.Append(dst), true
}

func readOffsetGuard(_ *state, c *channel, id rowID, r *wire.Reader) {
	key, err := parseOffsetID(id.key)
	if err != nil {
		r.Fail("key: %v", err)
		return
	}

	state, since := r.Uint(), r.Int()
	if state > uint64(guardReleased) {
		r.Fail("unknown state %d", state)
		return
	}
	offered, err := event.DecodeSourceOffset(r.Rest())
	if err != nil {
		r.Fail("%v", err)
		return
	}

	c.guards[key] = offsetGuard{state: guardState(state), offered: offered, since: since}
}

func markOffsetGuardsDirty(s *state, c *channel, t table) {
	for id := range c.guards {
		s.markDirty(offsetRow(t, c.index, id))
	}
}

// OffsetGuarded reports whether a producer's offset only moves with a request that continues it.
func (m *Machine) OffsetGuarded(channel, source, partition string) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.names[channel]
	return c != nil && m.mu.isGuarded(c, offsetID{source, partition})
}

// Releasable returns the number of guarded offsets that r would release.
func (m *Machine) Releasable(r command.OffsetRelease) int {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.names[r.Channel]
	if c == nil {
		return 0
	}
	return len(c.releasedBy(r))
}

// HeldOffset is an offset that a producer has tried to move past events that may be lost.
type HeldOffset struct {
	Source, Partition string
	Stored            event.SourceOffset // zero if there is none
	Offered           event.SourceOffset // by the producer's last request
	Since             int64
}

// HeldOffsets returns the offsets of a channel that are held back, sorted by source and partition.
func (m *Machine) HeldOffsets(channel string) (all []HeldOffset) {
	m.mu.RLock()
	if c := m.mu.names[channel]; c != nil {
		for id, guard := range c.guards {
			if guard.state != guardHolding {
				continue
			}

			held := HeldOffset{Source: id.source, Partition: id.partition, Offered: guard.offered, Since: guard.since}
			if o := c.offsets[id]; o != nil {
				held.Stored = o.value
			}
			all = append(all, held)
		}
	}
	m.mu.RUnlock()

	slices.SortFunc(all, func(a, b HeldOffset) int {
		return compareOffsets(offsetID{a.Source, a.Partition}, offsetID{b.Source, b.Partition})
	})
	return all
}

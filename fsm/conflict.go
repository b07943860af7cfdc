package fsm

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"penstock/event"
	"penstock/fsm/command"
)

// A conflict is an event that reuses an id for other content. From secondLevel it is never dropped. The state machine can't keep
// it either, because it would need another id and the flag for poison, and the log can't be changed. So the whole request is
// rejected, with its offsets, and the result lists the conflicts. The proposer then sends the request again with those events as
// poison, under an event.ConflictKey.

// arrival is what a channel does with an event that has a producer's id.
type arrival uint8

const (
	isNew       arrival = iota
	isCorrected         // valid, and takes the id over from an invalid event
	isDuplicate
	isRepeatedConflict // not stored, because it is kept already, was cancelled, or its sender's first event wins
	isConflict
)

// judge decides about an event with a producer's id. It also returns the remembered event that the decision rests on. earlier
// has the events of the same request that are not remembered yet, and may be nil.
func (s *state) judge(c *channel, x *event.Envelope, earlier map[[16]byte]seen) (arrival, seen) {
	find := func(key *[16]byte) (seen, bool) {
		if own, ok := earlier[*key]; ok {
			return own, true
		}
		return c.dedup.find(key)
	}

	first, known := find(&x.DedupKey)
	if s.feature < secondLevel {
		switch {
		case !known:
			return isNew, first
		case first.content == x.ContentHash:
			return isDuplicate, first
		}
		return isRepeatedConflict, first
	}

	same := event.SameContent(first.content, x.ContentHash)
	switch {
	case !known && c.poisoned == 0: // without poison there is no kept conflict, which saves most channels the lookup below
		return isNew, first
	case !known:
	case first.content == cancelledContent, first.cancelled && same:
		return isRepeatedConflict, first
	case first.invalid && !first.cancelled && x.Flags&event.FlagPoison == 0:
		return isCorrected, first
	case same:
		return isDuplicate, first
	case x.Flags&event.FlagFirstWins != 0:
		return isRepeatedConflict, first
	}

	// A kept conflict is younger than the first event with its id, so the channel may have forgotten that one already.
	key := event.ConflictKey(x.DedupKey, x.ContentHash)
	if kept, ok := find(&key); ok {
		return isRepeatedConflict, kept
	}
	if !known {
		return isNew, first
	}
	return isConflict, first
}

// conflicts returns the conflicts of a request that would begin at this ordinal of the entry. It changes nothing.
func (s *state) conflicts(c *channel, req *event.Request, firstOrdinal uint32) (found []command.Dup) {
	if s.feature < secondLevel || !dedups(&c.spec) {
		return nil
	}
	s.touched ^= c.dedup.touch(req)

	var earlier map[[16]byte]seen // the request's own events; nil if no id occurs twice
	if s.repeatsKey(req) {
		earlier = map[[16]byte]seen{}
	}

	for i := range req.Len() {
		x := req.Envelope(i)
		if x.Flags&event.FlagServerID != 0 {
			continue
		}

		p := event.Position{Index: s.entry.index, Ordinal: firstOrdinal + uint32(i)}
		switch verdict, first := s.judge(c, &x, earlier); {
		case verdict == isConflict:
			found = append(found, command.Dup{Ordinal: p.Ordinal, Of: first.position, Conflict: true})
		case earlier != nil && (verdict == isNew || verdict == isCorrected):
			earlier[x.DedupKey] = seen{position: p, content: x.ContentHash, invalid: x.Flags&event.FlagPoison != 0}
		}
	}
	return found
}

// repeatsKey reports whether two events of a request have the same dedup key. Every request passes here, so it uses a reusable
// table rather than a map.
func (s *state) repeatsKey(req *event.Request) bool {
	size := 2 << bits.Len(uint(req.Len()))
	s.keySlots = slices.Grow(s.keySlots[:0], size)[:size]
	clear(s.keySlots)

	for i := range req.Len() {
		key := req.DedupKey(i)
		if *key == [16]byte{} { // the server has generated the id
			continue
		}

		at := int(binary.LittleEndian.Uint32(key[:]) & uint32(size-1))
		for ; s.keySlots[at] != 0; at = after(at, size) {
			if *req.DedupKey(int(s.keySlots[at] - 1)) == *key {
				return true
			}
		}
		s.keySlots[at] = uint32(i) + 1 // 0 is an empty slot
	}
	return false
}

// releaseID frees the id of an invalid event for its correction. The invalid event is remembered like a kept conflict from now
// on, so that a late retry of it is not stored again.
func (s *state) releaseID(c *channel, key *[16]byte) {
	d := &c.dedup
	chunk, at := d.locate(key)

	// No key may occur twice, or a lookup would depend on the order of the index, which differs after a restart.
	other := *key
	for taken := true; taken; _, taken = d.find(&other) {
		other = event.ConflictKey(other, chunk.contents[at])
	}

	chunk.keys[at] = other
	d.insert(&other, chunk.number, at)
	s.markChunkChanged(chunk)
}

// RememberedContent returns the content hash of the event that has a dedup key in the channel's window.
func (m *Machine) RememberedContent(channelIndex uint64, key [16]byte) (uint64, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return 0, false
	}
	first, ok := c.dedup.find(&key)
	return first.content, ok
}

// KeepsConflicts reports whether the cluster's feature level has the rule above. Once true, that stays so.
func (m *Machine) KeepsConflicts() bool { return m.Feature() >= secondLevel }

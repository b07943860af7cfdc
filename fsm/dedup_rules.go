package fsm

import (
	"math"

	"penstock/event"
	"penstock/internal/spec"
)

// spaceFor returns the slots for n keys and 50% growth, rounded up to whole cache lines.
func spaceFor(n int) int { return (2*n/lineSlots + 1) * lineSlots }

// remember adds a key. The caller must have opened a generation.
func (s *state) remember(c *channel, x *event.Envelope, p event.Position, seq uint64) {
	d := &c.dedup
	g := &d.generations[len(d.generations)-1]
	chunk := d.openChunk(g, p.Index, seq)
	if chunk == nil {
		number := d.firstChunk + uint64(len(d.chunks))
		chunk = &dedupChunk{number: number, baseIndex: p.Index, baseSeq: seq, row: rowKey(tableDedup, c.index, number)}
		chunk.grow(d.expectedKeys())
		d.chunks = append(d.chunks, chunk)
		g.chunks++
	}

	if s.feature >= secondLevel && x.Flags&event.FlagPoison != 0 {
		p.Ordinal |= ordinalInvalid
	}

	d.insert(&x.DedupKey, chunk.number, len(chunk.keys))
	chunk.keys = append(chunk.keys, x.DedupKey)
	chunk.ids = append(chunk.ids, x.IDHash)
	chunk.contents = append(chunk.contents, x.ContentHash)
	chunk.index = append(chunk.index, uint32(p.Index-chunk.baseIndex))
	chunk.ordinal = append(chunk.ordinal, p.Ordinal)
	chunk.seq = append(chunk.seq, uint32(seq-chunk.baseSeq))

	g.to = s.stamp
	g.keys++
	d.keys++
	if len(chunk.keys) == 1 || s.last != chunk.row {
		s.markDirty(chunk.row)
		s.last = chunk.row
	}
}

// cancelledContent replaces the content hash of an event that its producer has cancelled below secondLevel.
const cancelledContent = 0

// spoilContent makes every resend of a remembered key a conflict. Forgetting the key instead would let a late retry bring a
// cancelled event back.
func (s *state) spoilContent(c *channel, key *[16]byte) {
	chunk, at := c.dedup.locate(key)
	if chunk == nil {
		return
	}

	// The content stays known, because a different event with this id is not a resend, and must be kept.
	if s.feature >= secondLevel {
		chunk.ordinal[at] |= ordinalCancelled
	} else {
		chunk.contents[at] = cancelledContent
	}
	s.markChunkChanged(chunk)
}

// markChunkChanged notes that the next checkpoint has to write the whole chunk again.
func (s *state) markChunkChanged(chunk *dedupChunk) {
	_, dirty := s.dirty[chunk.row]
	_, unsaved := s.unsaved[chunk.row]
	if !dirty && !unsaved {
		s.weight += int64(len(chunk.keys)) * dedupWeight
	}
	s.markDirty(chunk.row)
}

// expectedKeys guesses how many keys a new chunk will get, so that it is allocated only once. It never affects the state.
func (d *dedup) expectedKeys() int {
	n := len(d.generations)
	if d.generations[n-1].chunks > 0 {
		return chunkKeys
	}
	if n == 1 {
		return 0
	}

	previous := d.generations[n-2].keys
	return int(min(chunkKeys, previous+previous/8, d.keys/8)) // the last term bounds the waste after a burst
}

// openChunk returns the chunk that takes the next key, or nil when a new one must begin.
func (d *dedup) openChunk(g *generation, index, seq uint64) *dedupChunk {
	if g.chunks == 0 {
		return nil
	}

	c := d.chunks[len(d.chunks)-1]
	if len(c.keys) == chunkKeys || index-c.baseIndex > math.MaxUint32 || seq-c.baseSeq > math.MaxUint32 {
		return nil
	}
	return c
}

// openGeneration ensures that the last generation accepts keys. A generation is closed when it spans 1/16 of
// the window, or holds 1/16 of the channel's allowed or current keys, so that keys can be dropped in small steps.
func (s *state) openGeneration(c *channel) {
	d := &c.dedup
	limit := &c.spec.Dedup

	if n := len(d.generations); n > 0 && !d.closed {
		g := &d.generations[n-1]
		maxKeys := uint64(max(limit.MaxKeys, 0))
		fullForLimit := maxKeys > 0 && g.keys >= max(maxKeys/windowParts, 1)
		full := fullForLimit || g.keys >= max(d.keys/windowParts, minGenerationKeys)
		d.closed = full || s.stamp-g.from >= max(int64(limit.Window)/windowParts, 1)
	}

	if len(d.generations) == 0 || d.closed {
		d.generations = append(d.generations, generation{from: s.stamp, to: s.stamp})
		d.closed = false
	}
	s.markDirty(c.rowGenerations)
}

// expireDedup drops the generations that are wholly older than the window. The window stands still during a hold.
func (s *state) expireDedup(c *channel) {
	if s.held() {
		return
	}

	d := &c.dedup
	for len(d.generations) > 0 && s.calendar.Add(d.generations[0].to, c.spec.Dedup.Window.Duration()) < s.stamp {
		s.dropGeneration(c)
	}
}

// dropGeneration drops the channel's oldest generation of keys.
func (s *state) dropGeneration(c *channel) {
	d := &c.dedup
	g := d.generations[0]
	for i := range g.chunks {
		s.markDirty(d.chunks[i].row)
		d.chunks[i] = nil
	}

	d.chunks = d.chunks[g.chunks:]
	d.firstChunk += g.chunks
	d.keys -= g.keys
	d.generations = d.generations[1:]
	if len(d.generations) == 0 {
		d.closed = false
	}

	d.shortened = g.to
	d.shrink()
	s.countDedup(c)
	s.markDirty(c.rowGenerations)
}

// dedups reports whether the channel remembers producer ids at all.
func dedups(c *spec.Channel) bool { return c.Dedup.Window > 0 }

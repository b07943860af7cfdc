package fsm

import (
	"encoding/binary"
	"math"

	"penstock/event"
	"penstock/internal/spec"
)

// dedup holds the producer ids that a channel has seen.
//
// Keys are appended in log order to chunks of at most chunkKeys. A chunk is immutable once it is full or its
// generation is closed, so a checkpoint writes it only once. A generation covers 1/16 of the window and is
// dropped as a whole.
//
// The index is a sharded open-addressing hash table, rebuilt from the chunks on load. A slot holds 32 bits of
// the key and a reference (chunk number, offset). Dropping a generation is cheap, because its slots stay
// until their shard is rebuilt. The 32 bits also determine a slot's position, so a rebuild reads no keys.
//
// A key costs 44 bytes in its chunk and 11 to 16 in the index.
type dedup struct {
	chunks      []*dedupChunk // live ones, numbers without gaps
	firstChunk  uint64        // number of chunks[0], or of the next one when there is none
	generations []generation  // oldest first; the last one is open unless closed
	closed      bool          // the last generation takes no more keys
	keys        uint64        // live keys
	shortened   int64         // stamp up to which keys were dropped, or 0; without a bound, only early drops count
	shards      []dedupShard  // nil until the first key
	room        []uint64      // zeroed slots left by the last rebuild, for reuse
	shrunk      int           // shards that shrink has looked at
}

const (
	chunkKeys    = 4096
	chunkNumbers = 1 << 20 // references hold a chunk number modulo this
	dedupShards  = 256
	windowParts  = 16 // generations in a window
)

// generation groups the keys of one time interval.
type generation struct {
	from, to int64 // stamps of its first and its last key
	chunks   uint64
	keys     uint64
}

// dedupChunk stores one slice per field to avoid padding. index and seq are relative to the chunk's base.
type dedupChunk struct {
	number             uint64
	baseIndex, baseSeq uint64
	keys               [][16]byte
	ids, contents      []uint64
	index, ordinal     []uint32
	seq                []uint32
	row                string
}

type dedupShard struct {
	slots []uint64 // 0 = empty; high half: bits of the key, never 0; low half: reference
	used  int      // slots not empty, dead ones included
}

func newDedup() dedup { return dedup{} }

// seen describes the first event with a key.
type seen struct {
	position event.Position
	content  uint64
	seq      uint64
}

// grow makes room for n keys.
func (c *dedupChunk) grow(n int) {
	c.keys = make([][16]byte, 0, n)
	c.ids, c.contents = make([]uint64, 0, n), make([]uint64, 0, n)
	c.index, c.ordinal, c.seq = make([]uint32, 0, n), make([]uint32, 0, n), make([]uint32, 0, n)
}

func (c *dedupChunk) at(i int) seen {
	return seen{
		position: event.Position{Index: c.baseIndex + uint64(c.index[i]), Ordinal: c.ordinal[i]},
		content:  c.contents[i], seq: c.baseSeq + uint64(c.seq[i]),
	}
}

func shardOf(key *[16]byte) int  { return int(key[0]) }
func tagOf(key *[16]byte) uint64 { return uint64(binary.LittleEndian.Uint32(key[1:])|1) << 32 }

// lineSlots is the number of slots in a CPU cache line.
const lineSlots = 8

// startOf maps a slot or tag proportionally to the start of a cache line in a shard of n slots. Most searches
// end in that line, which matters because cache misses dominate with millions of keys.
func startOf(slot uint64, n int) int { return int(slot>>33*uint64(n/lineSlots)>>31) * lineSlots }

// entry follows a slot to its key; nil when the chunk is gone.
func (d *dedup) entry(slot uint64) (*dedupChunk, int) {
	i := (slot>>12&(chunkNumbers-1) - d.firstChunk) & (chunkNumbers - 1)
	if i >= uint64(len(d.chunks)) {
		return nil, 0
	}
	c, at := d.chunks[i], int(slot&(chunkKeys-1))
	if at >= len(c.keys) {
		return nil, 0 // the slot is from an older chunk of the same number
	}
	return c, at
}

func (d *dedup) find(key *[16]byte) (seen, bool) {
	if d.shards == nil {
		return seen{}, false
	}
	slots := d.shards[shardOf(key)].slots
	if len(slots) == 0 {
		return seen{}, false
	}
	tag := tagOf(key)
	for i := startOf(tag, len(slots)); slots[i] != 0; i = after(i, len(slots)) {
		if slots[i]&^uint64(math.MaxUint32) != tag {
			continue
		}
		if c, at := d.entry(slots[i]); c != nil && c.keys[at] == *key {
			return c.at(at), true
		}
	}
	return seen{}, false
}

// after returns the slot after i, wrapping around at n.
func after(i, n int) int {
	if i++; i < n {
		return i
	}
	return 0
}

// insert puts a reference into the index. The key must not be in it.
func (d *dedup) insert(key *[16]byte, number uint64, at int) {
	if d.shards == nil {
		d.shards = make([]dedupShard, dedupShards)
	}
	sh := &d.shards[shardOf(key)]
	if (sh.used+1)*4 > len(sh.slots)*3 {
		d.rebuild(sh)
	}
	sh.put(tagOf(key) | (number&(chunkNumbers-1))<<12 | uint64(at))
}

func (sh *dedupShard) put(slot uint64) {
	i := startOf(slot, len(sh.slots))
	for sh.slots[i] != 0 {
		i = after(i, len(sh.slots))
	}
	sh.slots[i] = slot
	sh.used++
}

// rebuild resizes a shard to twice its live keys and drops its dead slots.
func (d *dedup) rebuild(sh *dedupShard) {
	old, live := sh.slots, 0
	for _, slot := range old {
		if d.live(slot) {
			live++
		}
	}
	size := roomFor(live)
	if cap(d.room) < size || cap(d.room) > 2*size { // do not keep reusing a burst's oversized buffer
		d.room = make([]uint64, size+size/16)
	}
	sh.slots, sh.used = d.room[:size], 0
	for _, slot := range old {
		if d.live(slot) {
			sh.put(slot)
		}
	}
	clear(old)
	d.room = old[:cap(old)]
}

// shrink frees index memory after keys were dropped. Each call checks 1/16 of the shards and rebuilds the
// oversized ones. Otherwise a quiet channel would keep the index of an earlier flood.
func (d *dedup) shrink() {
	if d.keys == 0 {
		d.shards, d.room, d.chunks = nil, nil, nil
		return
	}
	most := 4*roomFor(int(d.keys/dedupShards)) + 8*lineSlots
	for range dedupShards / windowParts {
		sh := &d.shards[d.shrunk%dedupShards]
		d.shrunk++
		if len(sh.slots) > most {
			d.rebuild(sh)
		}
	}
}

// live reports whether a slot's chunk exists. Reused chunk numbers cause false positives; see entry.
func (d *dedup) live(slot uint64) bool {
	return slot != 0 && (slot>>12&(chunkNumbers-1)-d.firstChunk)&(chunkNumbers-1) < uint64(len(d.chunks))
}

// The index is built in indexPasses passes, so that each pass fills a part that fits the CPU cache. For 10
// million keys this takes 1 s instead of 5 s.
const indexPasses = 16

// index rebuilds the index from the chunks, allocating each shard at its final size.
func (d *dedup) index() {
	if d.keys == 0 {
		return
	}
	counts := make([]int, dedupShards)
	for _, c := range d.chunks {
		for at := range c.keys {
			counts[shardOf(&c.keys[at])]++
		}
	}
	d.shards = make([]dedupShard, dedupShards)
	for i, n := range counts {
		if n > 0 {
			d.shards[i].slots = make([]uint64, roomFor(n))
		}
	}
	for pass := range indexPasses {
		lo, hi := pass*dedupShards/indexPasses, (pass+1)*dedupShards/indexPasses
		for _, c := range d.chunks {
			base := (c.number & (chunkNumbers - 1)) << 12
			for at := range c.keys {
				key := &c.keys[at]
				if i := shardOf(key); i >= lo && i < hi {
					d.shards[i].put(tagOf(key) | base | uint64(at))
				}
			}
		}
	}
}

// touch prefetches the first slot of each key in a request. These reads are independent, so the CPU overlaps
// their cache misses. find and put would stall on each one in turn.
func (d *dedup) touch(b *event.Request) (all uint64) {
	if d.shards == nil {
		return 0
	}
	for i := range b.Len() {
		key := b.DedupKey(i)
		if slots := d.shards[shardOf(key)].slots; len(slots) > 0 {
			all ^= slots[startOf(tagOf(key), len(slots))]
		}
	}
	return all
}

// roomFor returns the slots for n keys and 50% growth, rounded up to whole cache lines.
func roomFor(n int) int { return (2*n/lineSlots + 1) * lineSlots }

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
	d.insert(&x.DedupKey, chunk.number, len(chunk.keys))
	chunk.keys = append(chunk.keys, x.DedupKey)
	chunk.ids = append(chunk.ids, x.IDHash)
	chunk.contents = append(chunk.contents, x.ContentHash)
	chunk.index = append(chunk.index, uint32(p.Index-chunk.baseIndex))
	chunk.ordinal = append(chunk.ordinal, p.Ordinal)
	chunk.seq = append(chunk.seq, uint32(seq-chunk.baseSeq))
	g.to, g.keys, d.keys = s.stamp, g.keys+1, d.keys+1
	if len(chunk.keys) == 1 || s.last != chunk.row {
		s.mark(chunk.row)
		s.last = chunk.row
	}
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
// the window or holds 1/16 of the allowed keys, so that keys can be dropped in small steps. With a
// cluster-wide bound, it is also closed when it holds 1/16 of the channel's current keys.
func (s *state) openGeneration(c *channel) {
	d, limit := &c.dedup, &c.spec.Dedup
	if n := len(d.generations); n > 0 && !d.closed {
		g := &d.generations[n-1]
		most := s.maxKeys(limit)
		full := most > 0 && g.keys >= max(most/windowParts, 1) ||
			s.dedupBound > 0 && g.keys >= max(d.keys/windowParts, leastGeneration)
		d.closed = full || s.stamp-g.from >= max(int64(limit.Window)/windowParts, 1)
	}
	if len(d.generations) == 0 || d.closed {
		d.generations = append(d.generations, generation{from: s.stamp, to: s.stamp})
		d.closed = false
	}
	s.mark(c.rowGenerations)
}

// expireDedup drops the generations that are wholly older than the window.
func (s *state) expireDedup(c *channel) {
	d := &c.dedup
	for len(d.generations) > 0 && d.generations[0].to+int64(c.spec.Dedup.Window) < s.stamp {
		s.dropGeneration(c)
	}
}

// dropGeneration drops the oldest one.
func (s *state) dropGeneration(c *channel) {
	d := &c.dedup
	g := d.generations[0]
	for i := range g.chunks {
		s.mark(d.chunks[i].row)
		d.chunks[i] = nil
	}
	d.chunks, d.firstChunk = d.chunks[g.chunks:], d.firstChunk+g.chunks
	d.keys -= g.keys
	if d.generations = d.generations[1:]; len(d.generations) == 0 {
		d.closed = false
	}
	if s.dedupBound > 0 {
		d.shortened = g.to
	}
	d.shrink()
	s.countDedup(c)
	s.mark(c.rowGenerations)
}

// unboundedKeys limits a channel without max_keys until the cluster-wide bound is set, so that a partly
// upgraded cluster cannot run out of memory. It was the default in the first release.
const unboundedKeys = 10_000_000

// maxKeys returns a channel's limit on ids, or 0 if only the cluster-wide bound applies.
func (s *state) maxKeys(d *spec.Dedup) uint64 {
	if d.MaxKeys <= 0 && s.dedupBound == 0 {
		return unboundedKeys
	}
	return uint64(max(d.MaxKeys, 0))
}

// makeRoom makes room for a request's keys, or returns false if the request must be rejected. The rules here
// apply until the first dedup-bound command.
func (s *state) makeRoom(c *channel, b *event.Request) bool {
	if s.dedupBound > 0 {
		return s.admitKeys(c, b)
	}
	limit := &c.spec.Dedup
	s.expireDedup(c)
	d := &c.dedup
	most := s.maxKeys(limit)
	if most == 0 || d.keys+uint64(b.Len()) <= most {
		return true
	}
	fresh := d.fresh(b)
	if fresh == 0 || d.keys+fresh <= most {
		return true
	}
	if limit.OnFull != spec.OnFullShorten {
		return false
	}
	for len(d.generations) > 0 && d.keys+fresh > most {
		d.shortened = d.generations[0].to
		s.dropGeneration(c)
	}
	return true
}

// dedups reports whether the channel remembers producer ids at all.
func dedups(c *spec.Channel) bool { return c.Dedup.Window > 0 }

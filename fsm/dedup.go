package fsm

import (
	"encoding/binary"
	"slices"

	"penstock/event"
	"penstock/fsm/internal/wire"
)

// dedup holds the producer ids that a channel has seen.
//
// Keys are appended in log order to chunks of at most chunkKeys. Once a chunk is full or its generation is
// closed, only a cancellation or a corrected event changes it, so a checkpoint usually writes it only once. A generation
// covers 1/16 of the window and is dropped as a whole.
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

	shards []dedupShard // nil until the first key
	zeroed []uint64     // zeroed slots left by the last rebuild, for reuse
	shrunk int          // shards that shrink has looked at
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

func newDedup() dedup { return dedup{} }

// seen describes the first event with a key.
type seen struct {
	position event.Position
	content  uint64
	seq      uint64

	invalid, cancelled bool // known only from secondLevel
}

// From secondLevel, the two highest bits of a remembered ordinal describe its event. No entry has that many events.
const (
	ordinalInvalid   = 1 << 31
	ordinalCancelled = 1 << 30
)

// grow allocates space for n keys.
func (c *dedupChunk) grow(n int) {
	c.keys = make([][16]byte, 0, n)
	c.ids, c.contents = make([]uint64, 0, n), make([]uint64, 0, n)
	c.index = make([]uint32, 0, n)
	c.ordinal = make([]uint32, 0, n)
	c.seq = make([]uint32, 0, n)
}

func (c *dedupChunk) at(i int) seen {
	return seen{
		position: event.Position{Index: c.baseIndex + uint64(c.index[i]), Ordinal: c.ordinal[i] &^ (ordinalInvalid | ordinalCancelled)},
		content:  c.contents[i],
		seq:      c.baseSeq + uint64(c.seq[i]),

		invalid:   c.ordinal[i]&ordinalInvalid != 0,
		cancelled: c.ordinal[i]&ordinalCancelled != 0,
	}
}

// appendDedup encodes a chunk of dedup keys.
//
//	key    channel, chunk
//	value  base index n, base seq n, count n, { key [16], id hash [8], content hash [8], index n, ordinal n, seq n }
func appendDedup(dst []byte, ch *channel, id rowID) ([]byte, bool) {
	d, number := &ch.dedup, id.nums[1]
	if number < d.firstChunk || number-d.firstChunk >= uint64(len(d.chunks)) {
		return dst, false
	}

	c := d.chunks[number-d.firstChunk]
	dst = wire.AppendUint(wire.AppendUint(wire.AppendUint(dst, c.baseIndex), c.baseSeq), uint64(len(c.keys)))

	dst = slices.Grow(dst, 38*len(c.keys)) // 32 fixed bytes per key, and three varints that are usually short
	for i := range c.keys {
		dst = append(dst, c.keys[i][:]...)
		dst = wire.AppendWord(wire.AppendWord(dst, c.ids[i]), c.contents[i])
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(c.index[i])), uint64(c.ordinal[i]))
		dst = binary.AppendUvarint(dst, uint64(c.seq[i]))
	}
	return dst, true
}

// readDedup reads the keys of a chunk; the index over them is built with the generations, when the first
// number is known.
func readDedup(_ *state, ch *channel, id rowID, r *wire.Reader) {
	c := &dedupChunk{number: id.nums[1], row: id.row, baseIndex: r.Uint(), baseSeq: r.Uint()}
	n := r.Count(35)
	if n > chunkKeys {
		r.Fail("%d keys", n)
		return
	}

	c.grow(n)
	for range n {
		var key [16]byte
		copy(key[:], r.Raw(len(key)))
		c.keys = append(c.keys, key)
		c.ids = append(c.ids, r.Word())
		c.contents = append(c.contents, r.Word())
		c.index = append(c.index, r.Uint32())
		c.ordinal = append(c.ordinal, r.Uint32())
		c.seq = append(c.seq, r.Uint32())
	}

	ch.dedup.chunks = append(ch.dedup.chunks, c)
}

func markDedupDirty(s *state, c *channel, _ table) {
	for _, chunk := range c.dedup.chunks {
		s.markDirty(chunk.row)
	}
}

// appendGenerations encodes how a channel's chunks divide into generations.
//
//	key    channel
//	value  first chunk n, closed b, shortened z, count n, { from z, to z, chunks n, keys n }
func appendGenerations(dst []byte, c *channel, _ rowID) ([]byte, bool) {
	d := &c.dedup
	dst = wire.AppendBool(wire.AppendUint(dst, d.firstChunk), d.closed)
	dst = wire.AppendInt(dst, d.shortened)
	dst = wire.AppendUint(dst, uint64(len(d.generations)))
	for _, g := range d.generations {
		dst = wire.AppendInt(wire.AppendInt(dst, g.from), g.to)
		dst = wire.AppendUint(wire.AppendUint(dst, g.chunks), g.keys)
	}
	return dst, true
}

func readGenerations(_ *state, ch *channel, _ rowID, r *wire.Reader) {
	d := &ch.dedup
	d.firstChunk = r.Uint()
	d.closed = r.Bool()
	d.shortened = r.Int()

	chunks := uint64(0)
	for range r.Count(4) {
		g := generation{from: r.Int(), to: r.Int(), chunks: r.Uint(), keys: r.Uint()}
		d.generations = append(d.generations, g)
		chunks += g.chunks
	}
	if chunks != uint64(len(d.chunks)) {
		r.Fail("the generations have %d chunks, the table %d", chunks, len(d.chunks))
		return
	}

	for i, c := range d.chunks {
		if c.number != d.firstChunk+uint64(i) {
			r.Fail("chunk %d is missing", d.firstChunk+uint64(i))
			return
		}
		d.keys += uint64(len(c.keys))
	}

	d.index()
}

// Found is an event in the dedup window.
type Found struct {
	ChannelIndex uint64
	Position     event.Position
	Seq          uint64
}

// LookupAll is Lookup for many hashes in one channel, and passes over its window only once.
func (m *Machine) LookupAll(channelIndex uint64, idHashes map[uint64]bool) map[uint64][]Found {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all := map[uint64][]Found{}
	for _, c := range m.mu.order {
		if c.index != channelIndex {
			continue
		}
		for _, chunk := range c.dedup.chunks {
			for i, id := range chunk.ids {
				if idHashes[id] {
					at := chunk.at(i)
					all[id] = append(all[id], Found{ChannelIndex: c.index, Position: at.position, Seq: at.seq})
				}
			}
		}
	}

	for _, same := range all {
		slices.SortStableFunc(same, func(a, b Found) int { return a.Position.Compare(b.Position) })
	}
	return all
}

// Lookup finds events in the dedup window by event.IDHashOf, oldest first. Hashes can collide, so the caller
// must compare the ids.
func (m *Machine) Lookup(idHash uint64) []Found {
	m.mu.RLock()
	defer m.mu.RUnlock()

	var all []Found
	for _, c := range m.mu.order {
		for _, chunk := range c.dedup.chunks {
			for i, id := range chunk.ids {
				if id == idHash {
					at := chunk.at(i)
					all = append(all, Found{ChannelIndex: c.index, Position: at.position, Seq: at.seq})
				}
			}
		}
	}

	slices.SortStableFunc(all, func(a, b Found) int { return a.Position.Compare(b.Position) })
	return all
}

package fsm

import (
	"encoding/binary"
	"math"

	"penstock/event"
)

type dedupShard struct {
	slots []uint64 // 0 = empty; high half: bits of the key, never 0; low half: reference
	used  int      // slots not empty, dead ones included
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
	c, at := d.locate(key)
	if c == nil {
		return seen{}, false
	}
	return c.at(at), true
}

// locate returns a key's chunk and its offset there. The chunk is nil if the key is not remembered.
func (d *dedup) locate(key *[16]byte) (*dedupChunk, int) {
	if d.shards == nil {
		return nil, 0
	}
	slots := d.shards[shardOf(key)].slots
	if len(slots) == 0 {
		return nil, 0
	}

	tag := tagOf(key)
	for i := startOf(tag, len(slots)); slots[i] != 0; i = after(i, len(slots)) {
		if slots[i]&^uint64(math.MaxUint32) != tag {
			continue
		}
		if c, at := d.entry(slots[i]); c != nil && c.keys[at] == *key {
			return c, at
		}
	}
	return nil, 0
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
	old := sh.slots
	live := 0
	for _, slot := range old {
		if d.live(slot) {
			live++
		}
	}

	size := spaceFor(live)
	if cap(d.zeroed) < size || cap(d.zeroed) > 2*size { // do not keep reusing a burst's oversized buffer
		d.zeroed = make([]uint64, size+size/16)
	}

	sh.slots, sh.used = d.zeroed[:size], 0
	for _, slot := range old {
		if d.live(slot) {
			sh.put(slot)
		}
	}

	clear(old)
	d.zeroed = old[:cap(old)]
}

// shrink frees index memory after keys were dropped. Each call checks 1/16 of the shards and rebuilds the
// oversized ones. Otherwise a quiet channel would keep the index of an earlier flood.
func (d *dedup) shrink() {
	if d.keys == 0 {
		d.shards, d.zeroed, d.chunks = nil, nil, nil
		return
	}

	maxSlots := 4*spaceFor(int(d.keys/dedupShards)) + 8*lineSlots
	for range dedupShards / windowParts {
		sh := &d.shards[d.shrunk%dedupShards]
		d.shrunk++
		if len(sh.slots) > maxSlots {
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
			d.shards[i].slots = make([]uint64, spaceFor(n))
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
func (d *dedup) touch(req *event.Request) (all uint64) {
	if d.shards == nil {
		return 0
	}

	for i := range req.Len() {
		key := req.DedupKey(i)
		if slots := d.shards[shardOf(key)].slots; len(slots) > 0 {
			all ^= slots[startOf(tagOf(key), len(slots))]
		}
	}
	return all
}

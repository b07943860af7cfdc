package fsm

import (
	"container/heap"
	"fmt"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// The bound on the memory that producer ids take, over all channels together.
//
// It holds from the first dedup-bound command in the log on. Before it the rules are those of the first release, byte for byte,
// so that nodes which applied the same entries with different releases agree.
//
// A channel either gives way (on_full: shorten) or refuses (on_full: refuse).
//   - Channels that refuse get their ids remembered for the whole window. Together they hold at most seven eighths of the bound, and each at
//     most seven eighths of what the others of them leave of that. So a flood on one leaves room for the next, and for the
//     channels that give way.
//   - Channels that give way are never refused. When an entry has been applied and the ids exceed the bound, the channel
//     that holds most of what may be dropped loses its oldest generation, until the bound holds. So a flood shortens its own
//     window, and not that of a channel that holds less.
//
// An entry is applied before room is made for it: an id that was within the window when it arrived is recognised. Every decision
// follows from the replicated state alone. What is counted changes by a batch or by a generation, and the largest channel is the top of a
// heap: an event costs the same with one channel and with ten thousand.

// The bound on the memory of producer ids, in bytes. The most is a quarter of what chunkNumbers can tell apart, if one channel holds it all.
const (
	MinDedupBound     = 1 << 20
	MaxDedupBound     = 1 << 36
	DefaultDedupBound = 1 << 30
)

// What ids cost in memory. The numbers decide what is remembered: they are the same on every node for ever.
const (
	dedupKeyBytes     = 64   // 44 in its chunk, 16 in the index, and room to grow in both
	dedupChunkBytes   = 512  // the chunk itself and its row's hash
	dedupShardBytes   = 64   // the first line of a shard of the index
	dedupChannelBytes = 8192 // the list of the shards
	leastGeneration   = 1024 // keys
)

// dedupCount is what a channel holds, as it was counted last.
type dedupCount struct {
	bytes     uint64 // all of it
	spare     uint64 // of it, what lies before the newest generation
	refuse    bool   // on_full
	heapIndex int    // in dedupTotal.yielding, from 1; 0 = not there
}

// dedupTotal is what all channels hold. It follows from the rows.
type dedupTotal struct {
	bytes    uint64
	refusing uint64       // of it, by channels that refuse
	yielding dedupHolders // the channels that give way and hold any
}

// dedupHolders is a heap with the channel on top that is next to give way.
type dedupHolders []*channel

func (h dedupHolders) Len() int { return len(h) }
func (h dedupHolders) Less(i, j int) bool {
	a, b := h[i], h[j]
	switch {
	case a.held.spare != b.held.spare:
		return a.held.spare > b.held.spare
	case a.held.bytes != b.held.bytes:
		return a.held.bytes > b.held.bytes
	}
	return a.index < b.index
}

func (h dedupHolders) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].held.heapIndex, h[j].held.heapIndex = i+1, j+1
}

// Push implements heap.Interface.
func (h *dedupHolders) Push(x any) {
	c := x.(*channel)
	*h = append(*h, c)
	c.held.heapIndex = len(*h)
}

// Pop implements heap.Interface.
func (h *dedupHolders) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	(*h)[last] = nil
	*h, c.held.heapIndex = (*h)[:last], 0
	return c
}

func dedupCost(keys, chunks uint64) uint64 { return keys*dedupKeyBytes + chunks*dedupChunkBytes }

func (d *dedup) bytes() uint64 {
	if d.keys == 0 {
		return 0
	}
	return dedupChannelBytes + min(d.keys, dedupShards)*dedupShardBytes + dedupCost(d.keys, uint64(len(d.chunks)))
}

// spare is the cost of all generations but the newest.
func (d *dedup) spare() uint64 {
	if len(d.generations) < 2 {
		return 0
	}
	g := &d.generations[len(d.generations)-1]
	return dedupCost(d.keys-g.keys, uint64(len(d.chunks))-g.chunks)
}

func refusesFull(c *spec.Channel) bool { return c.Dedup.OnFull != spec.OnFullShorten }

// countDedup brings the totals up to date after the channel's ids, or its on_full, have changed.
func (s *state) countDedup(c *channel) {
	t, old := &s.remembered, c.held
	c.held.bytes, c.held.spare, c.held.refuse = c.dedup.bytes(), c.dedup.spare(), refusesFull(&c.spec)
	t.bytes += c.held.bytes - old.bytes
	if old.refuse {
		t.refusing -= old.bytes
	}
	if c.held.refuse {
		t.refusing += c.held.bytes
	}
	in := !c.held.refuse && c.held.bytes > 0
	switch {
	case in && old.heapIndex == 0:
		heap.Push(&t.yielding, c)
	case in:
		heap.Fix(&t.yielding, old.heapIndex-1)
	case old.heapIndex > 0:
		heap.Remove(&t.yielding, old.heapIndex-1)
	}
}

// uncountDedup takes a channel that is deleted out of the totals.
func (s *state) uncountDedup(c *channel) {
	c.dedup = newDedup()
	s.countDedup(c)
}

// refusingLimit is how much a channel that refuses may hold.
func (s *state) refusingLimit(c *channel) uint64 {
	others := s.remembered.refusing
	if c.held.refuse {
		others -= c.held.bytes
	}
	all := s.dedupBound / 8 * 7
	return (all - min(others, all)) / 8 * 7
}

// admitKeys tells whether the ids of a batch may be remembered. Only a channel that refuses can say no, and never to a batch
// without new ids.
func (s *state) admitKeys(c *channel, b *event.Batch) bool {
	s.expireDedup(c)
	if !refusesFull(&c.spec) || s.keysFit(c, uint64(b.Len())) {
		return true
	}
	fresh := c.dedup.fresh(b)
	return fresh == 0 || s.keysFit(c, fresh)
}

// keysFit tells whether a channel that refuses may remember so many ids more.
func (s *state) keysFit(c *channel, n uint64) bool {
	if most := c.spec.Dedup.MaxKeys; most > 0 && c.dedup.keys+n > uint64(most) {
		return false
	}
	more := dedupCost(n, n/chunkKeys+2)
	if c.dedup.keys < dedupShards {
		more += dedupChannelBytes + dedupShards*dedupShardBytes
	}
	return c.held.bytes+more <= s.refusingLimit(c)
}

// fresh is how many events of the batch have an id that is not remembered.
func (d *dedup) fresh(b *event.Batch) (n uint64) {
	for i := range b.Len() {
		x := b.Envelope(i)
		if x.Flags&event.FlagServerID != 0 {
			continue
		}
		if _, ok := d.find(&x.DedupKey); !ok {
			n++
		}
	}
	return n
}

// fitDedup makes the bounds hold again at the end of an entry: first each changed channel's own, then the one over all.
func (s *state) fitDedup() {
	for _, c := range s.crowded {
		d, most := &c.dedup, uint64(max(c.spec.Dedup.MaxKeys, 0))
		for !refusesFull(&c.spec) && most > 0 && d.keys > most && len(d.generations) > 1 {
			s.dropGeneration(c)
		}
	}
	clear(s.crowded)
	s.crowded = s.crowded[:0]
	for s.dedupBound > 0 && s.remembered.bytes > s.dedupBound && len(s.remembered.yielding) > 0 {
		s.dropGeneration(s.remembered.yielding[0])
	}
}

// lengthenDedup is for a channel whose window is about to be longer: what was older than the present one is gone.
func (s *state) lengthenDedup(c *channel, want *spec.Channel) {
	if s.dedupBound > 0 && c.seq > 0 && want.Dedup.Window > c.spec.Dedup.Window {
		c.dedup.shortened = max(c.dedup.shortened, s.stamp-int64(c.spec.Dedup.Window))
		s.mark(c.rowGenerations)
	}
}

// fitRefusing is for a channel that refuses from now on and holds more than such a channel may: its whole window is promised
// from now on, not for the ids before.
func (s *state) fitRefusing(c *channel) {
	for s.dedupBound > 0 && c.held.refuse && c.held.bytes > s.refusingLimit(c) {
		s.dropGeneration(c)
	}
}

// boundDedup sets the bound. It is refused when channels that refuse would have to forget ids for it.
func (s *state) boundDedup(b command.DedupBound) command.PlainResult {
	switch {
	case s.feature < FeatureDedupBound:
		return command.PlainResult{Status: command.NotEnabled, Message: "a member may run a release that does not know this bound"}
	case b.Bytes < MinDedupBound || b.Bytes > MaxDedupBound:
		return command.PlainResult{Status: command.Malformed, Message: fmt.Sprintf("%d bytes: want %d to %d", b.Bytes, MinDedupBound, MaxDedupBound)}
	case s.remembered.refusing > b.Bytes/8*7:
		return command.PlainResult{Status: command.DedupFull, Message: fmt.Sprintf(
			"channels with dedup.on_full: refuse hold %d bytes of ids, and may hold seven eighths of the bound: want at least %d",
			s.remembered.refusing, s.remembered.refusing/7*8+8)}
	}
	s.dedupBound = b.Bytes
	s.mark(rowDedupBound)
	return command.PlainResult{Status: command.OK}
}

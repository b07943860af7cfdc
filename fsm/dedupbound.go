package fsm

import (
	"container/heap"
	"fmt"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/spec"
)

// This file bounds the memory used by the producer ids of all channels together.
//
//   - Channels with on_full: reject keep their ids for the whole window. Together they may use 7/8 of the
//     bound. Each may use 7/8 of what the others leave of that amount. So a flood on one channel leaves
//     space for the rest.
//   - Channels with on_full: shorten never reject events. While the total exceeds the bound, the one with the
//     most droppable ids loses its oldest generation. So a flood shortens only its own window.
//
// Ids are dropped after an entry is applied, so an id that arrives within the window is always recognised.
// Decisions depend only on the replicated state. Totals change per request or generation, and a heap finds the
// largest channel, so the cost per event does not depend on the number of channels.

// Range and default of the bound, in bytes. At the maximum, one channel uses a quarter of chunkNumbers.
const (
	MinDedupBound     = 1 << 20
	MaxDedupBound     = 1 << 36
	DefaultDedupBound = 1 << 30
)

// The memory charged for ids. These numbers affect the replicated state and must never change.
const (
	dedupKeyBytes     = 64   // 44 in its chunk, 16 in the index, and space to grow in both
	dedupChunkBytes   = 512  // the chunk itself and its row's hash
	dedupShardBytes   = 64   // the first line of a shard of the index
	dedupChannelBytes = 8192 // the list of the shards
	minGenerationKeys = 1024 // keys
)

// dedupCount is a channel's memory use as of the last countDedup.
type dedupCount struct {
	bytes     uint64 // total
	spare     uint64 // the part outside the newest generation
	reject    bool   // on_full
	heapIndex int    // in dedupTotal.yielding, from 1; 0 = not there
}

// dedupTotal is the memory use of all channels. It is derived from the rows.
type dedupTotal struct {
	bytes     uint64
	rejecting uint64     // the part used by channels with on_full: reject
	yielding  dedupUsers // non-empty channels with on_full: shorten
}

// dedupUsers is a heap. Its top is the next channel to lose a generation.
type dedupUsers []*channel

func (h dedupUsers) Len() int { return len(h) }
func (h dedupUsers) Less(i, j int) bool {
	a, b := h[i], h[j]
	switch {
	case a.dedupUse.spare != b.dedupUse.spare:
		return a.dedupUse.spare > b.dedupUse.spare
	case a.dedupUse.bytes != b.dedupUse.bytes:
		return a.dedupUse.bytes > b.dedupUse.bytes
	}
	return a.index < b.index
}

func (h dedupUsers) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].dedupUse.heapIndex, h[j].dedupUse.heapIndex = i+1, j+1
}

// Push implements heap.Interface.
func (h *dedupUsers) Push(x any) {
	c := x.(*channel)
	*h = append(*h, c)
	c.dedupUse.heapIndex = len(*h)
}

// Pop implements heap.Interface.
func (h *dedupUsers) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	c.dedupUse.heapIndex = 0
	return c
}

func dedupCost(keys, chunks uint64) uint64 { return keys*dedupKeyBytes + chunks*dedupChunkBytes }

func (d *dedup) bytes() uint64 {
	if d.keys == 0 {
		return 0
	}
	return dedupChannelBytes + min(d.keys, dedupShards)*dedupShardBytes + dedupCost(d.keys, uint64(len(d.chunks)))
}

// spare returns the cost of all generations but the newest.
func (d *dedup) spare() uint64 {
	if len(d.generations) < 2 {
		return 0
	}
	g := &d.generations[len(d.generations)-1]
	return dedupCost(d.keys-g.keys, uint64(len(d.chunks))-g.chunks)
}

func rejectsFull(c *spec.Channel) bool { return c.Dedup.OnFull != spec.OnFullShorten }

// countDedup brings the totals up to date after the channel's ids, or its on_full, have changed.
func (s *state) countDedup(c *channel) {
	t := &s.remembered
	old := c.dedupUse

	c.dedupUse.bytes = c.dedup.bytes()
	c.dedupUse.spare = c.dedup.spare()
	c.dedupUse.reject = rejectsFull(&c.spec)

	t.bytes += c.dedupUse.bytes - old.bytes
	if old.reject {
		t.rejecting -= old.bytes
	}
	if c.dedupUse.reject {
		t.rejecting += c.dedupUse.bytes
	}

	belongsInHeap := !c.dedupUse.reject && c.dedupUse.bytes > 0
	switch {
	case belongsInHeap && old.heapIndex == 0:
		heap.Push(&t.yielding, c)
	case belongsInHeap:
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

// rejectingLimit returns the bytes that a channel with on_full: reject may use.
func (s *state) rejectingLimit(c *channel) uint64 {
	others := s.remembered.rejecting
	if c.dedupUse.reject {
		others -= c.dedupUse.bytes
	}

	all := s.dedupBound / 8 * 7
	return (all - min(others, all)) / 8 * 7
}

// admitKeys reports whether a request's ids fit. It is false only for new ids with on_full: reject.
func (s *state) admitKeys(c *channel, req *event.Request) bool {
	s.expireDedup(c)
	if !rejectsFull(&c.spec) || s.keysFit(c, uint64(req.Len())) {
		return true
	}

	fresh := s.freshKeys(c, req)
	return fresh == 0 || s.keysFit(c, fresh)
}

// keysFit reports whether a channel with on_full: reject has space for n more ids.
func (s *state) keysFit(c *channel, n uint64) bool {
	if maxKeys := c.spec.Dedup.MaxKeys; maxKeys > 0 && c.dedup.keys+n > uint64(maxKeys) {
		return false
	}

	more := dedupCost(n, n/chunkKeys+2)
	if c.dedup.keys < dedupShards {
		more += dedupChannelBytes + dedupShards*dedupShardBytes
	}
	return c.dedupUse.bytes+more <= s.rejectingLimit(c)
}

// freshKeys counts the request's events for which the channel would have to remember a key.
func (s *state) freshKeys(c *channel, req *event.Request) (n uint64) {
	for i := range req.Len() {
		x := req.Envelope(i)
		if x.Flags&event.FlagServerID != 0 {
			continue
		}
		if verdict, _ := s.judge(c, &x, nil); verdict == isNew || verdict == isCorrected {
			n++
		}
	}
	return n
}

// fitDedup runs after each entry. It enforces each channel's limit, then the cluster-wide bound.
func (s *state) fitDedup() {
	for _, c := range s.crowded {
		d := &c.dedup
		maxKeys := uint64(max(c.spec.Dedup.MaxKeys, 0))
		for !rejectsFull(&c.spec) && maxKeys > 0 && d.keys > maxKeys && len(d.generations) > 1 {
			s.dropGeneration(c)
		}
	}
	clear(s.crowded)
	s.crowded = s.crowded[:0]

	for s.remembered.bytes > s.dedupBound && len(s.remembered.yielding) > 0 {
		s.dropGeneration(s.remembered.yielding[0])
	}
}

// lengthenDedup records, before a window grows, that ids older than the current window are already gone.
func (s *state) lengthenDedup(c *channel, want *spec.Channel) {
	if c.seq > 0 && want.Dedup.Window > c.spec.Dedup.Window {
		c.dedup.shortened = max(c.dedup.shortened, s.calendar.Add(s.stamp, -c.spec.Dedup.Window.Duration()))
		s.markDirty(c.rowGenerations)
	}
}

// fitRejecting trims a channel that has just switched to on_full: reject to its limit. The full window is
// guaranteed only for ids that arrive after the switch.
func (s *state) fitRejecting(c *channel) {
	for c.dedupUse.reject && c.dedupUse.bytes > s.rejectingLimit(c) {
		s.dropGeneration(c)
	}
}

// boundDedup sets the bound, unless channels with on_full: reject would have to forget ids.
func (s *state) boundDedup(b command.DedupBound) command.PlainResult {
	switch {
	case b.Bytes < MinDedupBound || b.Bytes > MaxDedupBound:
		return command.PlainResult{Status: command.Malformed, Message: fmt.Sprintf("%d bytes: want %d to %d", b.Bytes, MinDedupBound, MaxDedupBound)}
	case s.remembered.rejecting > b.Bytes/8*7:
		return command.PlainResult{
			Status: command.DedupFull,
			Message: fmt.Sprintf(
				"channels with dedup.on_full: reject hold %d bytes of ids, and may hold seven eighths of the bound: want at least %d",
				s.remembered.rejecting, s.remembered.rejecting/7*8+8),
		}
	}

	s.dedupBound = b.Bytes
	s.markDirty(rowDedupBound)
	return command.PlainResult{Status: command.OK}
}

const rowDedupBound = string(rune(tableBounds)) + "dedup"

// appendBound encodes the bound.
//
//	key    "dedup"
//	value  bytes n
func appendBound(dst []byte, s *state, _ rowID) ([]byte, bool) {
	return wire.AppendUint(dst, s.dedupBound), true
}

func readBound(s *state, id rowID, r *wire.Reader) {
	if id.row != rowDedupBound {
		r.Fail("no such row")
		return
	}
	s.dedupBound = r.Uint()
}

// DedupInfo is the memory of the ids of all channels, in bytes.
type DedupInfo struct {
	Bytes     uint64
	Rejecting uint64 // the part used by channels with on_full: reject
	Bound     uint64
}

// Dedup returns the memory use and limit for the ids of all channels.
func (m *Machine) Dedup() DedupInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return DedupInfo{Bytes: m.mu.remembered.bytes, Rejecting: m.mu.remembered.rejecting, Bound: m.mu.dedupBound}
}

// dedupFull returns the used fraction of the channel's tightest id limit, from 0 to 1.
func (s *state) dedupFull(c *channel) (full float64) {
	if maxKeys := c.spec.Dedup.MaxKeys; maxKeys > 0 {
		full = float64(c.dedup.keys) / float64(maxKeys)
	}
	if c.dedupUse.reject {
		full = max(full, float64(c.dedupUse.bytes)/float64(max(s.rejectingLimit(c), 1)))
	}
	return min(full, 1)
}

package fsm

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"strconv"

	"penstock/event"
	"penstock/fsm/internal/wire"
)

// Emitters count in sequence numbers, but the log is read and deleted by index. An entry doesn't contain its events'
// sequence numbers, because they are assigned only when it is applied, and remembering the position of every event would
// take too much memory.
//
// Each channel therefore keeps a sparse index. A point ties one sequence number to its log entry, and a stretch is the
// channel's events from one point up to the next. To find an event, a reader starts at a point at or before it and counts
// the channel's accepted events, skipping other channels' entries (entries.go) and rejected events (rejects.go). Points
// also record times and sizes, from which retention and the estimates of a backlog are computed.
//
// Invariant: a point names the channel's first accepted event in its entry, so counting can begin at the start of that
// entry. An entry is thus never split between stretches, and a large one can make its stretch exceed the limits below.
//
// The price is precision. A pending event holds the log from a point onwards, so it may keep some earlier entries too.

// The density of points. Each costs 64 bytes and its entry deltas, but with fewer of them readers scan further.
const (
	pointEvents  = 64          // add a point after this many events
	pointSpan    = 60 * second // or after this time, so that a slow channel's events expire
	pointBytes   = 1 << 20     // or after this size, because the leader carries from point to point and needs space for it
	pointsPerRow = 128
	noIndex      = math.MaxUint64
	startLatest  = "latest"
)

// point maps a sequence number to the log: seq is the channel's first accepted event in entry index.
type point struct {
	seq, index uint64
	stamp      int64  // of that entry
	prev       int64  // stamp of the channel's last event before it
	bytes      uint64 // uncompressed bytes of all the channel's events before it
}

// pointChunk holds the consecutive points that are stored in one row.
type pointChunk struct {
	points []point
	closed []entryDeltas // for each point, of the stretch before it; so a row changes only when it gets a point
	row    string
}

// points are a channel's sparse points, ascending in every field, from about the horizon to the tip.
type points struct {
	chunks []*pointChunk
	open   entryDeltas // of the last stretch; stored with the channel's counters, which change with each event anyway
}

func (p *points) last() (point, bool) {
	if len(p.chunks) == 0 {
		return point{}, false
	}
	c := p.chunks[len(p.chunks)-1].points
	return c[len(c)-1], true
}

// add appends a point and returns the row that changed.
func (p *points) add(channelIndex uint64, pt point) string {
	if n := len(p.chunks); n == 0 || len(p.chunks[n-1].points) == pointsPerRow {
		p.chunks = append(p.chunks, &pointChunk{row: rowKey(tablePoints, channelIndex, pt.seq)})
	}

	c := p.chunks[len(p.chunks)-1]
	c.points = append(c.points, pt)
	c.closed = append(c.closed, p.open)
	p.open = nil
	return c.row
}

// find returns the last point for which before is true; before must be true for a prefix of the points.
func (p *points) find(before func(*point) bool) (point, bool) {
	i := sort.Search(len(p.chunks), func(i int) bool { return !before(&p.chunks[i].points[0]) })
	if i == 0 {
		return point{}, false
	}

	c := p.chunks[i-1].points
	j := sort.Search(len(c), func(j int) bool { return !before(&c[j]) })
	return c[j-1], true
}

// after returns the first point for which before is false.
func (p *points) after(before func(*point) bool) (point, bool) {
	i := sort.Search(len(p.chunks), func(i int) bool {
		c := p.chunks[i].points
		return !before(&c[len(c)-1])
	})
	if i == len(p.chunks) {
		return point{}, false
	}

	c := p.chunks[i].points
	j := sort.Search(len(c), func(j int) bool { return !before(&c[j]) })
	return c[j], true
}

// prune drops the chunks entirely below the horizon and returns their rows. It keeps the last point at or
// below the horizon.
func (p *points) prune(horizon uint64) (rows []string) {
	for len(p.chunks) > 1 && p.chunks[1].points[0].index <= horizon {
		rows = append(rows, p.chunks[0].row)
		p.chunks[0] = nil
		p.chunks = p.chunks[1:]
	}
	return rows
}

// addPoint sets a point for the entry being applied when one is due. Otherwise it adds the entry to the last stretch.
func (s *state) addPoint(c *channel) {
	last, ok := c.points.last()
	switch {
	case ok && last.index == c.entry:
		return
	case ok && c.entryPoint.bytes-last.bytes >= pointBytes:
	case ok && c.seq-last.seq < pointEvents && s.stamp-last.stamp < pointSpan:
		c.points.addEntry(last.index, c.entry)
		return
	}

	s.markDirty(c.points.add(c.index, c.entryPoint))
}

// pointAt returns the greatest known point at or below seq. It includes the emitters' floor points, because
// only those are guaranteed to be at or above the floor.
func (c *channel) pointAt(seq uint64) (point, bool) {
	best, ok := c.points.find(func(p *point) bool { return p.seq <= seq })
	for _, e := range c.emitters {
		if e.resolvedOrCarriedTo() < c.seq && e.floorPoint.seq <= seq && (!ok || e.floorPoint.seq > best.seq) {
			best, ok = e.floorPoint, true
		}
	}
	return best, ok
}

// tip returns the point of the next event, whose entry is not known yet.
func (c *channel) tip() point {
	return point{seq: c.seq + 1, index: noIndex, bytes: c.bytes}
}

// startPoint resolves an emitter's start. Earliest is the first point at or above the floor, because some
// nodes may have deleted older entries. An index is rounded down to a point, but not below earliest. The
// emitter may thus get a few events from before the index. It never starts at or before an erased payload.
func (s *state) startPoint(c *channel, start string) point {
	if start == startLatest || start == "" {
		return c.tip()
	}

	floor := s.floor()
	erasedTo := c.carried.erasedTo()
	first, ok := c.points.after(func(p *point) bool { return p.index < floor || p.seq <= erasedTo })
	for _, e := range c.emitters {
		usable := e.resolvedOrCarriedTo() < c.seq && e.floorPoint.index >= floor && e.floorPoint.seq > erasedTo
		if usable && (!ok || e.floorPoint.seq < first.seq) {
			first, ok = e.floorPoint, true
		}
	}
	if !ok {
		return c.tip()
	}

	index, err := strconv.ParseUint(start, 10, 64)
	if err != nil { // earliest
		return first
	}
	if at, found := c.points.find(func(p *point) bool { return p.index <= index }); found && at.seq > first.seq {
		first = at
	}
	return first
}

func appendPoint(dst []byte, p, base point) []byte {
	dst = wire.AppendUint(wire.AppendUint(dst, p.seq-base.seq), p.index-base.index)
	dst = wire.AppendInt(wire.AppendInt(dst, p.stamp-base.stamp), p.prev-base.prev)
	return wire.AppendUint(dst, p.bytes-base.bytes)
}

func readPoint(r *wire.Reader, base point) point {
	return point{
		seq:   base.seq + r.Uint(),
		index: base.index + r.Uint(),
		stamp: base.stamp + r.Int(),
		prev:  base.prev + r.Int(),
		bytes: base.bytes + r.Uint(),
	}
}

// appendPoints encodes a chunk of points.
//
//	key    channel, first seq
//	value  count n, { seq n, index n, stamp z, prev z, bytes n, entry deltas s }; each number but those of the first point
//	       is the difference to the one before, and the entry deltas belong to the stretch before the point
func appendPoints(dst []byte, c *channel, id rowID) ([]byte, bool) {
	p, first := &c.points, id.nums[1]
	i, ok := slices.BinarySearchFunc(p.chunks, first, func(c *pointChunk, f uint64) int { return cmp.Compare(c.points[0].seq, f) })
	if !ok {
		return dst, false
	}

	var base point
	dst = wire.AppendUint(dst, uint64(len(p.chunks[i].points)))
	for j, pt := range p.chunks[i].points {
		dst = appendPoint(dst, pt, base)
		dst = wire.AppendBytes(dst, p.chunks[i].closed[j])
		base = pt
	}
	return dst, true
}

func readPoints(_ *state, c *channel, id rowID, r *wire.Reader) {
	chunk := &pointChunk{row: id.row}
	var base point
	for range r.Count(6) {
		base = readPoint(r, base)
		chunk.points = append(chunk.points, base)
		chunk.closed = append(chunk.closed, readEntryDeltas(r))
	}

	if len(chunk.points) == 0 {
		r.Fail("no points")
		return
	}
	c.points.chunks = append(c.points.chunks, chunk)
}

func markPointsDirty(s *state, c *channel, _ table) {
	for _, chunk := range c.points.chunks {
		s.markDirty(chunk.row)
	}
}

// Point maps a sequence number to the log: Seq is the channel's first accepted event in entry Index.
type Point struct{ Seq, Index uint64 }

// Point returns the greatest known point at or below seq. For a pending delivery that was not carried, it lies at or
// above the floor.
func (m *Machine) Point(channelIndex, seq uint64) (Point, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return Point{}, false
	}

	p, ok := c.pointAt(seq)
	return Point{Seq: p.seq, Index: p.index}, ok
}

// LetterPosition returns the position of an event that is an open dead letter or poison at some emitter. Such an event
// holds the log only from its own entry on, so its point may lie below the horizon.
func (m *Machine) LetterPosition(channelIndex, seq uint64) (event.Position, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if c := m.mu.channels[channelIndex]; c != nil {
		for _, e := range c.emitters {
			if _, l := e.letterAt(seq); l != nil && !l.closed {
				return l.position, true
			}
		}
	}
	return event.Position{}, false
}

// IndexBefore returns a log index below which all events of the channel are older than stamp. It is 0 if the state
// knows none.
func (m *Machine) IndexBefore(channelIndex uint64, stamp int64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return 0
	}

	p, _ := c.points.find(func(p *point) bool { return p.stamp < stamp })
	return p.index
}

// HistoryFrom returns a stamp after which all events of the channel are at or above a log index. If none is below the
// index, that is the stamp of its first event. It is 0 if the channel never had an event.
func (m *Machine) HistoryFrom(channelIndex, index uint64) int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil || c.seq == 0 {
		return 0
	}

	p, ok := c.points.after(func(p *point) bool { return p.index < index })
	switch {
	case !ok:
		return c.lastStamp
	case p.seq == 1:
		return p.stamp
	}
	return p.prev
}

// Stretch is a channel's events from one point up to the next.
type Stretch struct {
	// From is the entry of its first event. Its last event is in the entry To or before it.
	From, To uint64
	// LastSeq belongs to its last event.
	LastSeq uint64
}

// StretchAt returns the channel's last stretch that begins at or before a log index.
func (m *Machine) StretchAt(channelIndex, index uint64) (Stretch, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return Stretch{}, false
	}

	begun := func(p *point) bool { return p.index <= index }
	first, ok := c.points.find(begun)
	if next, closed := c.points.after(begun); closed {
		return Stretch{From: first.index, To: next.index - 1, LastSeq: next.seq - 1}, ok
	}
	return Stretch{From: first.index, To: m.mu.index, LastSeq: c.seq}, ok
}

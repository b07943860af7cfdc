package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// The log is deleted only from its oldest end, so a single delayed event or open dead letter could keep everything after
// it on disk. The leader therefore carries such events: it appends a Carry command with a copy of them, after which
// deliveries no longer need the original entries. Package node/storage/retention decides when that is worth the writes.
//
// The copy is not a new event. It keeps its sequence number and its position, and thus its ids and its place in the order
// (I6), and neither dedup nor the ledger sees it. What changes is its location, the entry that its bytes are read from. A
// payload that no emitter needs may be left out (payloads.go). The state records this for each run of consecutive
// sequence numbers. A run lists its original positions as spans, each of which covers consecutive events of one entry.
//
// Invariant: an event belongs to at most one run, and a run holds the floor at or below its location for as long as an
// emitter needs any of its events (I3). Those events can be carried again when their location has become old in turn.
//
// Deliveries continue while the leader prepares a copy, so applyCarry checks it against the current state. It ignores a
// copy that it can't use, for example because its events have moved or none of them is needed any more
// (carried_rules.go).

// MaxCarriedSpans limits the state kept for carried events: about 24 bytes per span and 300 per run. At the
// limit carrying stops, and only deliveries advance the floor.
const MaxCarriedSpans = 1 << 20

// carried tracks a channel's events that were copied to the end of the log (docs/internals/design/retention.md#carrying), as runs
// of consecutive sequence numbers. A run is kept while an emitter needs any of its events.
//
// Invariant: runs do not overlap, and ascend in both sequence number and position.
type carried struct {
	runs          []*carriedRun
	bytes, events uint64 // of all runs; bytes uncompressed
	spans         int
}

func (c *carried) count(r *carriedRun) {
	c.bytes += r.bytes
	c.events += r.count
	c.spans += len(r.spans)
}

// carriedRun records the original positions of consecutive events and their current location.
type carriedRun struct {
	first    uint64
	count    uint64
	spans    []command.Span
	location uint64 // entry of the carry command
	bytes    uint64 // uncompressed
	erased   bool   // the payloads of some events may have been left out
	row      string
}

func (r *carriedRun) last() uint64 { return r.first + r.count - 1 }

// from returns the index of the first run that ends at or after seq.
func (c *carried) from(seq uint64) int {
	return sort.Search(len(c.runs), func(i int) bool { return c.runs[i].last() >= seq })
}

// covers returns the run that holds seq, or nil.
func (c *carried) covers(seq uint64) *carriedRun {
	if i := c.from(seq); i < len(c.runs) && c.runs[i].first <= seq {
		return c.runs[i]
	}
	return nil
}

// part returns the spans of the sequence numbers lo..hi of the run.
func (r *carriedRun) part(lo, hi uint64) (spans []command.Span) {
	at := r.first
	for _, x := range r.spans {
		end := at + uint64(x.Count) - 1
		if from, to := max(at, lo), min(end, hi); from <= to {
			spans = append(spans, command.Span{
				Position: event.Position{Index: x.Index, Ordinal: x.Ordinal + uint32(from-at)},
				Count:    uint32(to - from + 1),
				Stamp:    x.Stamp,
			})
		}
		at = end + 1
	}
	return spans
}

func lastOf(spans []command.Span) event.Position {
	x := spans[len(spans)-1]
	return event.Position{Index: x.Index, Ordinal: x.Ordinal + x.Count - 1}
}

// locations counts carried runs per log entry. This makes the lowest such entry, which limits the floor,
// cheap to find.
type locations struct {
	order  []uint64 // ascending; unused entries are removed from the front
	counts map[uint64]int
	spans  int // of all runs
}

func (l *locations) add(r *carriedRun) {
	l.spans += len(r.spans)
	l.counts[r.location]++
	if l.counts[r.location] > 1 {
		return
	}

	at, found := slices.BinarySearch(l.order, r.location)
	if !found {
		l.order = slices.Insert(l.order, at, r.location)
	}
}

func (l *locations) remove(r *carriedRun) {
	l.spans -= len(r.spans)
	l.counts[r.location]--
	if l.counts[r.location] == 0 {
		delete(l.counts, r.location)
	}

	for len(l.order) > 0 && l.counts[l.order[0]] == 0 {
		l.order = l.order[1:]
	}
}

func (l *locations) lowest() uint64 {
	if len(l.order) == 0 {
		return noIndex
	}
	return l.order[0]
}

// replace puts runs in the place of c.runs[from:to]. If the list shrinks, it moves the shorter side, because a filter
// can leave a million runs and deliveries remove them from the front.
func (c *carried) replace(from, to int, runs []*carriedRun) {
	gap := to - from - len(runs)
	if gap <= 0 || from >= len(c.runs)-to {
		c.runs = slices.Replace(c.runs, from, to, runs...)
		return
	}

	copy(c.runs[from+gap:], runs)
	copy(c.runs[gap:], c.runs[:from])
	clear(c.runs[:gap])
	c.runs = c.runs[gap:]
}

// countCarried accounts for a run that enters the channel's list.
func (s *state) countCarried(c *channel, r *carriedRun) {
	r.row = rowKey(tableCarried, c.index, r.first)
	c.carried.count(r)
	s.locations.add(r)
	s.markDirty(r.row)
}

// uncountCarried accounts for a run that leaves the channel's list.
func (s *state) uncountCarried(c *channel, r *carriedRun) {
	c.carried.bytes -= r.bytes
	c.carried.events -= r.count
	c.carried.spans -= len(r.spans)
	s.locations.remove(r)
	s.markDirty(r.row)
}

// appendCarried encodes a run of carried events.
//
//	key    channel, first seq
//	value  location n, bytes n, count n, { index difference n, ordinal n, count n, stamp difference z }; if set: erased b
func appendCarried(dst []byte, c *channel, id rowID) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(c.carried.runs, id.nums[1], func(r *carriedRun, f uint64) int { return cmp.Compare(r.first, f) })
	if !ok {
		return dst, false
	}

	r := c.carried.runs[i]
	dst = wire.AppendUint(wire.AppendUint(dst, r.location), r.bytes)
	dst = command.AppendSpans(dst, r.spans)
	if r.erased {
		dst = wire.AppendBool(dst, true)
	}
	return dst, true
}

func readCarried(s *state, c *channel, id rowID, in *wire.Reader) {
	r := &carriedRun{first: id.nums[1], row: id.row, location: in.Uint(), bytes: in.Uint(), spans: command.ReadSpans(in)}
	r.count = command.CountSpans(r.spans)
	if in.Err() != nil || r.count == 0 {
		in.Fail("no carried events")
		return
	}
	r.erased = in.Len() > 0 && in.Bool()

	c.carried.runs = append(c.carried.runs, r)
	c.carried.count(r)
	s.locations.add(r)
}

// dropCarried deletes the runs of a channel that is being removed, so that they stop holding the floor, and marks their
// rows dirty.
func dropCarried(s *state, c *channel, _ table) {
	for _, r := range c.carried.runs {
		s.uncountCarried(c, r)
	}
	c.carried.runs = nil
}

// appendPendingCarriedTo encodes how far an emitter's deliveries are resolved or carried. The table is called "held" in
// hashes and messages.
//
//	key    channel, emitter
//	value  seq n
func appendPendingCarriedTo(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	return wire.AppendUint(dst, e.pendingCarriedTo), e.pendingCarriedTo > 0
}

func readPendingCarriedTo(_ *state, e *emitter, _ rowID, r *wire.Reader) {
	e.pendingCarriedTo = r.Uint()
}

// CarriedRun is a range of a channel's events that a carry command copied to a later entry.
type CarriedRun struct {
	First, Last uint64 // sequence numbers
	Location    uint64 // entry of the carry command
	Spans       []command.Span
}

// Position returns the original position of the event with sequence number seq.
func (r *CarriedRun) Position(seq uint64) event.Position {
	at := r.First
	for _, x := range r.Spans {
		if seq < at+uint64(x.Count) {
			return event.Position{Index: x.Index, Ordinal: x.Ordinal + uint32(seq-at)}
		}
		at += uint64(x.Count)
	}
	return event.Position{}
}

// SeqAt returns the lowest sequence number of the run whose position is not below p; false when there is none.
func (r *CarriedRun) SeqAt(p event.Position) (uint64, bool) {
	at := r.First
	for _, x := range r.Spans {
		switch end := (event.Position{Index: x.Index, Ordinal: x.Ordinal + x.Count - 1}); {
		case p.Compare(x.Position) <= 0:
			return at, true
		case p.Compare(end) <= 0:
			return at + uint64(p.Ordinal-x.Ordinal), true
		}
		at += uint64(x.Count)
	}
	return 0, false
}

func (r *carriedRun) info() CarriedRun { // spans is immutable
	return CarriedRun{First: r.first, Last: r.last(), Location: r.location, Spans: r.spans}
}

// Carried returns a channel's first carried run that ends at or after seq. Do not modify its spans.
func (m *Machine) Carried(channelIndex, seq uint64) (CarriedRun, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return CarriedRun{}, false
	}

	i := c.carried.from(seq)
	if i == len(c.carried.runs) {
		return CarriedRun{}, false
	}
	return c.carried.runs[i].info(), true
}

// CarriedBefore returns a channel's last carried run that begins before p. Do not modify its spans.
func (m *Machine) CarriedBefore(channelIndex uint64, p event.Position) (CarriedRun, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return CarriedRun{}, false
	}

	i, _ := slices.BinarySearchFunc(c.carried.runs, p, func(r *carriedRun, p event.Position) int { return r.spans[0].Compare(p) })
	if i == 0 {
		return CarriedRun{}, false
	}
	return c.carried.runs[i-1].info(), true
}

// CarriedAt returns a channel's first carried run that ends at or after p. Do not modify its spans.
func (m *Machine) CarriedAt(channelIndex uint64, p event.Position) (CarriedRun, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return CarriedRun{}, false
	}

	i, _ := slices.BinarySearchFunc(c.carried.runs, p, func(r *carriedRun, p event.Position) int { return lastOf(r.spans).Compare(p) })
	if i == len(c.carried.runs) {
		return CarriedRun{}, false
	}
	return c.carried.runs[i].info(), true
}

// CarriedTotal is the amount of carried data in all channels.
type CarriedTotal struct{ Events, Bytes, Spans uint64 }

// CarriedTotal returns the current amount of carried data.
func (m *Machine) CarriedTotal() (t CarriedTotal) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	t.Spans = uint64(m.mu.locations.spans)
	for _, c := range m.mu.order {
		t.Bytes += c.carried.bytes
		t.Events += c.carried.events
	}
	return t
}

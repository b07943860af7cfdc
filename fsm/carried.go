package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// MaxCarriedSpans limits the state kept for carried events: about 24 bytes per span and 300 per run. At the
// limit carrying stops, and only deliveries advance the floor.
const MaxCarriedSpans = 1 << 20

// carried tracks a channel's events that were copied to the end of the log (DESIGN 4.8), as runs of
// consecutive sequence numbers. A run is kept while an emitter needs any of its events.
//
// Invariant: runs do not overlap, and ascend in both sequence number and position.
type carried struct {
	runs          []*carriedRun
	bytes, events uint64 // of all runs; bytes uncompressed
}

func (c *carried) count(r *carriedRun) { c.bytes, c.events = c.bytes+r.bytes, c.events+r.count }

// carriedRun records the original positions of consecutive events and their current location.
type carriedRun struct {
	first    uint64
	count    uint64
	spans    []command.Span
	location uint64 // entry of the carry command
	bytes    uint64 // uncompressed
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
				Position: event.Position{Index: x.Index, Ordinal: x.Ordinal + uint32(from-at)}, Count: uint32(to - from + 1), Stamp: x.Stamp,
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
	if l.counts[r.location]++; l.counts[r.location] > 1 {
		return
	}
	at, found := slices.BinarySearch(l.order, r.location)
	if !found {
		l.order = slices.Insert(l.order, at, r.location)
	}
}

func (l *locations) remove(r *carriedRun) {
	l.spans -= len(r.spans)
	if l.counts[r.location]--; l.counts[r.location] == 0 {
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
	s.mark(r.row)
}

// uncountCarried accounts for a run that leaves the channel's list.
func (s *state) uncountCarried(c *channel, r *carriedRun) {
	c.carried.bytes, c.carried.events = c.carried.bytes-r.bytes, c.carried.events-r.count
	s.locations.remove(r)
	s.mark(r.row)
}

// applyCarry relocates events to the current entry, if they are still needed and have not moved since the
// command was proposed.
func (s *state) applyCarry(at *entryState, c command.Carry) command.PlainResult {
	ch := s.channels[c.ChannelIndex]
	if ch == nil {
		return command.PlainResult{Status: command.NoSuchChannel}
	}
	b, err := event.DecodeRequest(c.Body)
	n := command.CountSpans(c.Spans)
	last := c.First + n - 1
	if err != nil || n == 0 || uint64(b.Len()) != n || b.Header().ChannelIndex != ch.index || c.First == 0 || last > ch.seq ||
		last < c.First || lastOf(c.Spans).Index >= at.index {
		return command.PlainResult{Status: command.Malformed, Message: "carry"}
	}
	old, ok := ch.checkLocation(&c, last)
	if !ok || !ch.needs(c.First, last) {
		return command.PlainResult{Status: command.NotNeeded}
	}
	if s.locations.spans+len(c.Spans) > MaxCarriedSpans {
		return command.PlainResult{Status: command.TooMany, Message: "carried events"}
	}
	runs := []*carriedRun{{first: c.First, count: n, spans: slices.Clone(c.Spans), location: at.index, bytes: uint64(b.PayloadBytes())}}
	from := ch.carried.from(c.First)
	to := from
	if old != nil {
		s.uncountCarried(ch, old)
		runs = slices.Concat(ch.neededPart(old, old.first, c.First-1), runs, ch.neededPart(old, last+1, old.last()))
		to++
	}
	for _, r := range runs {
		s.countCarried(ch, r)
	}
	ch.carried.replace(from, to, runs)
	s.weight += int64(len(c.Spans)) * 32
	for _, e := range ch.emitters {
		s.moveNeed(e)
	}
	return command.PlainResult{Status: command.OK}
}

// checkLocation reports whether all events of x are where x expects them. If they were carried before, it
// also returns their run.
func (c *channel) checkLocation(x *command.Carry, last uint64) (old *carriedRun, ok bool) {
	i := c.carried.from(x.First)
	if i < len(c.carried.runs) && c.carried.runs[i].first <= last { // all must come from this one run
		old = c.carried.runs[i]
		return old, old.first <= x.First && last <= old.last() && old.location == x.Old && slices.Equal(old.part(x.First, last), x.Spans)
	}
	before := i == 0 || lastOf(c.carried.runs[i-1].spans).Compare(x.Spans[0].Position) < 0
	after := i == len(c.carried.runs) || lastOf(x.Spans).Compare(c.carried.runs[i].spans[0].Position) < 0
	return nil, x.Old == 0 && before && after
}

// neededPart returns lo..hi of a split run as one run, or none if it is no longer needed.
func (c *channel) neededPart(r *carriedRun, lo, hi uint64) []*carriedRun {
	if lo > hi || !c.needs(lo, hi) {
		return nil
	}
	n := hi - lo + 1
	return []*carriedRun{{first: lo, count: n, spans: r.part(lo, hi), location: r.location, bytes: r.bytes * n / r.count}}
}

// dropCarried removes the runs overlapping first..last that are no longer needed.
func (s *state) dropCarried(c *channel, first, last uint64) {
	var kept []*carriedRun
	from := c.carried.from(first)
	to := from
	for ; to < len(c.carried.runs) && c.carried.runs[to].first <= last; to++ {
		if r := c.carried.runs[to]; c.needs(r.first, r.last()) {
			kept = append(kept, r)
		} else {
			s.uncountCarried(c, r)
		}
	}
	if len(kept) < to-from {
		c.carried.replace(from, to, kept)
	}
}

// needs reports whether any emitter still needs an event in first..last.
func (c *channel) needs(first, last uint64) bool {
	return slices.ContainsFunc(c.emitters, func(e *emitter) bool { return e.needs(first, last) })
}

// needs reports whether e still needs an event in first..last. It needs a whole batch until all of it is
// resolved (but see sparse), and a dead letter until it is closed.
func (e *emitter) needs(first, last uint64) bool {
	first = max(first, e.start+1)
	if first > last {
		return false
	}
	if last > e.cut || e.hasPendingBatch(first, last) {
		return true
	}
	for _, d := range e.letters[max(e.lettersAt(first)-1, 0):] {
		if d.first > last {
			break
		}
		for i := range d.letters {
			if seq := d.first + uint64(i); !d.letters[i].closed && first <= seq && seq <= last {
				return true
			}
		}
	}
	return false
}

// hasPendingBatch reports whether a partly unresolved batch needs an event in first..last.
func (e *emitter) hasPendingBatch(first, last uint64) (yes bool) {
	if e.sparse() {
		return e.nextNeeded(first, last) <= last
	}
	// Everything up to low is resolved, but the batch containing low may extend beyond it.
	e.batches.each(min(max(first, e.low), last), func(r Batch) bool {
		if r.First > last {
			return false
		}
		yes = r.Last > e.low && !e.hasAll(r.First, r.Last)
		return !yes
	})
	return yes
}

// frontier returns a sequence number up to which every delivery is resolved or carried.
func (e *emitter) frontier() uint64 { return max(e.low, e.held) }

// base returns the last sequence number before the batch with the lowest unresolved delivery.
func (e *emitter) base() uint64 {
	if r, ok := e.batches.find(e.low + 1); ok && r.First <= e.low {
		return r.First - 1
	}
	return e.low
}

// moveNeed advances e.held and e.need past resolved and carried deliveries, so that the floor can rise. Call
// it after resolving or carrying.
func (s *state) moveNeed(e *emitter) {
	base := e.base()
	at := base
	if len(e.ch.carried.runs) > 0 {
		for at = max(at, e.held); at < e.ch.seq; {
			if r := e.ch.carried.covers(at + 1); r != nil {
				at = r.last()
			} else if last := e.unneededAfter(at); last > at {
				at = last
			} else {
				break
			}
		}
	}
	if at == base {
		at = 0
	}
	if at != e.held {
		e.held = at
		s.mark(rowKey(tableHeld, e.ch.index, e.index))
	}
	if p, ok := e.ch.points.find(func(p *point) bool { return p.seq <= max(base, at)+1 }); ok && p.seq > e.need.seq {
		e.need = p
		s.mark(e.rowProgress)
	}
}

// unneededAfter returns the end of a run of events after seq that no pending batch needs, or else seq.
func (e *emitter) unneededAfter(seq uint64) uint64 {
	if e.sparse() {
		return e.nextNeeded(seq+1, e.ch.seq) - 1
	}
	if next, ok := e.pendingBatch(seq+1, e.cut); ok {
		return max(seq, next.First-1)
	}
	return max(seq, e.cut)
}

// pendingBatch returns the first closed batch that overlaps first..last and is not fully resolved. It jumps
// over the others, because millions may follow a stuck one.
func (e *emitter) pendingBatch(first, last uint64) (Batch, bool) {
	end, ok := e.batches.find(min(last, e.cut))
	if !ok || first > last {
		return Batch{}, false
	}
	seq := e.nextUnresolved(e.batchStart(first), end.Last)
	if seq > end.Last {
		return Batch{}, false
	}
	return e.batches.find(seq)
}

func (c *channel) appendCarried(dst []byte, first uint64) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(c.carried.runs, first, func(r *carriedRun, f uint64) int { return cmp.Compare(r.first, f) })
	if !ok {
		return dst, false
	}
	r := c.carried.runs[i]
	dst = wire.AppendUint(wire.AppendUint(dst, r.location), r.bytes)
	return command.AppendSpans(dst, r.spans), true
}

func (s *state) readCarried(c *channel, row string, first uint64, in *wire.Reader) {
	r := &carriedRun{first: first, row: row, location: in.Uint(), bytes: in.Uint(), spans: command.ReadSpans(in)}
	if r.count = command.CountSpans(r.spans); in.Err() != nil || r.count == 0 {
		in.Fail("no carried events")
		return
	}
	c.carried.runs = append(c.carried.runs, r)
	c.carried.count(r)
	s.locations.add(r)
}

// dropCarriedOf removes the runs that are no longer needed in the batches touched by the outcomes.
func (s *state) dropCarriedOf(e *emitter, all []command.Outcome) {
	for i := 0; i < len(all) && len(e.ch.carried.runs) > 0; i++ {
		first, last := all[i].First, all[i].Last
		if r, ok := e.batches.find(first); ok {
			first = r.First
		}
		if r, ok := e.batches.find(last); ok {
			last = r.Last
		}
		s.dropCarried(e.ch, first, last)
	}
}

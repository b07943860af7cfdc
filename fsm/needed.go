package fsm

import (
	"cmp"
	"slices"
)

// Needed is a range of events that an emitter still needs. Location is the entry of the carry command that
// holds them, or 0 if they were never carried.
type Needed struct {
	ChannelIndex, First, Last, Location uint64
}

// neededPiece bounds one Needed, in events.
const neededPiece = 4096

// NeededBelow returns up to limit ranges of events that keep the floor below index, by channel. Carrying all
// such ranges raises the floor to at least index. A channel's last range may extend past index to the next
// point, because the floor only moves from point to point.
func (m *Machine) NeededBelow(index uint64, limit int) (all []Needed) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.active {
		all = c.neededCarried(all, index, limit)
		all = c.neededPlain(all, index, limit)
		if len(all) >= limit {
			return all[:limit]
		}
	}
	return all
}

// neededCarried appends the needed parts of the carried runs located below index.
func (c *channel) neededCarried(all []Needed, index uint64, limit int) []Needed {
	for _, r := range c.carried.runs {
		if r.location >= index {
			continue
		}
		for _, x := range c.neededRanges(r.first, r.last(), limit) {
			all = append(all, Needed{ChannelIndex: c.index, First: x.First, Last: x.Last, Location: r.location})
		}
		if len(all) >= limit {
			break
		}
	}
	return all
}

// neededPlain appends the needed events that were never carried and may be below index.
func (c *channel) neededPlain(all []Needed, index uint64, limit int) []Needed {
	if len(all) >= limit {
		return all
	}

	for first, end := c.firstUncarried(), c.seqBelow(index); first <= end; {
		// Visit only the gaps between carried runs, so that carried events do not use up the limit.
		last := end
		if i := c.carried.from(first); i < len(c.carried.runs) {
			if r := c.carried.runs[i]; r.first <= first {
				first = r.last() + 1
				continue
			}
			last = min(end, c.carried.runs[i].first-1)
		}

		for _, x := range c.neededRanges(first, last, limit) {
			all = append(all, Needed{ChannelIndex: c.index, First: x.First, Last: x.Last})
		}
		if len(all) >= limit {
			break
		}
		first = last + 1
	}
	return all
}

// firstUncarried returns a lower bound for the first needed event that was never carried.
func (c *channel) firstUncarried() uint64 {
	first := c.seq + 1
	for _, e := range c.emitters {
		first = min(first, max(e.wholeBatchesResolvedTo(), e.pendingCarriedTo)+1)
		for _, d := range e.letters {
			if r := c.carried.covers(d.first); r == nil || r.last()+1 < d.first+uint64(len(d.letters)) {
				first = min(first, d.first)
				break
			}
		}
	}
	return first
}

// seqBelow returns an upper bound for the last sequence number below index.
func (c *channel) seqBelow(index uint64) uint64 {
	if p, ok := c.points.after(func(p *point) bool { return p.index < index }); ok {
		return p.seq - 1
	}
	return c.seq
}

// neededRanges returns up to limit ascending ranges of needed events within first..last.
func (c *channel) neededRanges(first, last uint64, limit int) []seqRange {
	var all []seqRange
	for _, e := range c.emitters {
		all = e.neededRanges(all, first, last, limit)
	}

	// Remove the overlaps between the ranges of different emitters.
	slices.SortFunc(all, func(a, b seqRange) int { return cmp.Compare(a.First, b.First) })
	var out []seqRange
	for _, r := range all {
		if n := len(out); n > 0 && r.First <= out[n-1].Last {
			r.First = out[n-1].Last + 1
		}
		if r.First <= r.Last {
			out = append(out, r)
		}
	}
	return out[:min(len(out), limit)]
}

func (e *emitter) neededRanges(all []seqRange, first, last uint64, limit int) []seqRange {
	g := ranges{all: all, from: len(all), most: len(all) + limit, first: max(first, e.start+1), last: last}

	if e.sparse() {
		end := min(last, e.cut)
		for seq := e.nextNeeded(first, end); seq <= end && g.add(seq, seq); {
			seq = e.nextNeeded(seq+1, end)
		}
	} else {
		// Everything up to low is resolved, but the batch containing low may extend beyond it.
		for r, ok := e.pendingBatch(min(max(first, e.low), last), last); ok && g.add(r.First, r.Last); {
			r, ok = e.pendingBatch(r.Last+1, last)
		}
	}
	if last > e.cut {
		g.add(e.cut+1, last)
	}

	for _, d := range e.letters[max(e.lettersAt(first)-1, 0):] {
		if d.first > last || len(g.all) >= g.most {
			break
		}
		for i := range d.letters {
			if seq := d.first + uint64(i); !d.letters[i].closed && first <= seq && seq <= last {
				g.add(seq, seq)
			}
		}
	}
	return g.all
}

// seqRange is an inclusive range of sequence numbers.
type seqRange struct{ First, Last uint64 }

// ranges appends ranges clipped to first..last until len(all) is most. It leaves all[:from] unchanged.
type ranges struct {
	all         []seqRange
	from, most  int
	first, last uint64
}

// add adds lo..hi and reports whether there is space for more.
func (g *ranges) add(lo, hi uint64) bool {
	lo, hi = max(lo, g.first), min(hi, g.last)
	if n := len(g.all); n > g.from && g.all[n-1].Last+1 == lo && hi-g.all[n-1].First < neededPiece {
		g.all[n-1].Last = max(hi, g.all[n-1].Last)
		return true
	}

	for ; lo <= hi && len(g.all) < g.most; lo += neededPiece {
		g.all = append(g.all, seqRange{lo, min(hi, lo+neededPiece-1)})
	}
	return len(g.all) < g.most
}

// NeededEstimate estimates the needed and total uncompressed bytes between the floor and index. Their ratio
// shows whether carrying is worthwhile (docs/internals/design/retention.md#carrying). Carried events count only at their current
// location, because a backlog would otherwise be carried over and over.
func (m *Machine) NeededEstimate(index uint64) (needed, total uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	floor := m.mu.floor()
	for _, c := range m.mu.order {
		for _, r := range c.carried.runs {
			if r.location < index {
				needed += r.bytes
				total += r.bytes
			}
		}

		end := c.seqBelow(index)
		maxPending := uint64(0)
		for _, e := range c.emitters {
			maxPending = max(maxPending, e.pendingBelow(end))
		}

		first, ok := c.pointFrom(floor, maxPending > 0)
		if !ok || end < first.seq {
			continue
		}

		events := end - first.seq + 1
		bytes := c.bytesAt(end+1) - first.bytes
		elsewhere, size := c.carried.within(first.seq, end)
		events -= elsewhere
		if events == 0 {
			continue
		}

		bytes -= min(bytes, size)
		needed += min(maxPending, events) * (bytes / events)
		total += bytes
	}
	return needed, total
}

// pointFrom returns the channel's point nearest the floor. If needed is set it prefers one at or below the
// floor; otherwise it returns the first one at or above.
func (c *channel) pointFrom(floor uint64, needed bool) (first point, ok bool) {
	if needed {
		first, ok = c.points.find(func(p *point) bool { return p.index <= floor })
		for _, e := range c.emitters {
			if e.resolvedOrCarriedTo() < c.seq && e.floorPoint.index <= floor && e.floorPoint.seq > first.seq {
				first, ok = e.floorPoint, true
			}
		}
	}

	if !ok {
		first, ok = c.points.after(func(p *point) bool { return p.index < floor })
	}
	return first, ok
}

// within estimates how much of first..last is carried.
func (c *carried) within(first, last uint64) (events, bytes uint64) {
	for _, r := range c.runs[c.from(first):] {
		if r.first > last {
			break
		}
		n := min(last, r.last()) - max(first, r.first) + 1
		events += n
		bytes += r.bytes / r.count * n
	}
	return events, bytes
}

// bytesAt estimates the bytes of all events before seq.
func (c *channel) bytesAt(seq uint64) uint64 {
	if seq > c.seq {
		return c.bytes
	}
	p, _ := c.points.find(func(p *point) bool { return p.seq <= seq })
	return p.bytes
}

// pendingBelow slightly overestimates the pending and dead deliveries up to end that are not carried.
func (e *emitter) pendingBelow(end uint64) uint64 {
	n := uint64(0)
	if at := e.resolvedOrCarriedTo(); at < end {
		n = e.countUnresolved(at+1, end)
	}

	for _, d := range e.letters {
		if d.first > end {
			break
		}
		for i := range d.letters {
			if !d.letters[i].closed && e.ch.carried.covers(d.first+uint64(i)) == nil {
				n++
			}
		}
	}
	return n
}

package fsm

import (
	"slices"

	"penstock/event"
	"penstock/fsm/command"
)

// applyCarry relocates events to the current entry, if they are still needed and have not moved since the
// command was proposed.
func (s *state) applyCarry(c command.Carry) command.PlainResult {
	ch := s.channels[c.ChannelIndex]
	if ch == nil {
		s.noteChange() // this entry has payloads that nothing needs
		return command.PlainResult{Status: command.NoSuchChannel}
	}

	b, err := event.DecodeRequest(c.Body)
	n := command.CountSpans(c.Spans)
	last := c.First + n - 1
	validBody := err == nil && n > 0 && uint64(b.Len()) == n && b.Header().ChannelIndex == ch.index
	validRange := c.First > 0 && c.First <= last && last <= ch.seq
	if !validBody || !validRange || lastOf(c.Spans).Index >= s.entry.index {
		return command.PlainResult{Status: command.Malformed, Message: "carry"}
	}

	payloads := ch.checkPayloads(b, c.First)
	if payloads.needless {
		s.noteChange()
	}

	old, ok := ch.checkLocation(&c, last)
	if !ok || payloads.missing || !ch.needs(c.First, last) {
		return command.PlainResult{Status: command.NotNeeded}
	}
	if s.locations.spans+len(c.Spans) > MaxCarriedSpans {
		return command.PlainResult{Status: command.TooMany, Message: "carried events"}
	}

	runs := []*carriedRun{{
		first:    c.First,
		count:    n,
		spans:    slices.Clone(c.Spans),
		location: s.entry.index,
		bytes:    uint64(b.PayloadBytes()),
		erased:   payloads.erased,
	}}

	// If the events were carried before, split their old run around them.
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
		s.advanceFloorPoint(e)
	}
	return command.PlainResult{Status: command.OK}
}

// checkLocation reports whether all events of x are where x expects them. If they were carried before, it
// also returns their run.
func (c *channel) checkLocation(x *command.Carry, last uint64) (old *carriedRun, ok bool) {
	i := c.carried.from(x.First)
	if i < len(c.carried.runs) && c.carried.runs[i].first <= last { // all must come from this one run
		old = c.carried.runs[i]
		contained := old.first <= x.First && last <= old.last()
		return old, contained && old.location == x.Old && slices.Equal(old.part(x.First, last), x.Spans)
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
	return []*carriedRun{{first: lo, count: n, spans: r.part(lo, hi), location: r.location, bytes: r.bytes * n / r.count, erased: r.erased}}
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
func (e *emitter) hasPendingBatch(first, last uint64) (pending bool) {
	if e.sparse() {
		return e.nextNeeded(first, last) <= last
	}

	// Everything up to low is resolved, but the batch containing low may extend beyond it.
	e.batches.each(min(max(first, e.low), last), func(r Batch) bool {
		if r.First > last {
			return false
		}
		pending = r.Last > e.low && !e.hasAll(r.First, r.Last)
		return !pending
	})
	return pending
}

// resolvedOrCarriedTo returns a sequence number up to which every delivery is resolved or carried.
func (e *emitter) resolvedOrCarriedTo() uint64 { return max(e.low, e.pendingCarriedTo) }

// wholeBatchesResolvedTo returns the last sequence number before the batch with the lowest unresolved delivery.
func (e *emitter) wholeBatchesResolvedTo() uint64 {
	if r, ok := e.batches.find(e.low + 1); ok && r.First <= e.low {
		return r.First - 1
	}
	return e.low
}

// advanceFloorPoint moves e.pendingCarriedTo and e.floorPoint past resolved and carried deliveries, so that the floor can
// rise. Call it after resolving or carrying.
func (s *state) advanceFloorPoint(e *emitter) {
	base := e.wholeBatchesResolvedTo()
	at := base
	if len(e.ch.carried.runs) > 0 {
		for at = max(at, e.pendingCarriedTo); at < e.ch.seq; {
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
	if at != e.pendingCarriedTo {
		e.pendingCarriedTo = at
		s.markDirty(rowKey(tablePendingCarriedTo, e.ch.index, e.index))
	}

	if p, ok := e.ch.points.find(func(p *point) bool { return p.seq <= max(base, at)+1 }); ok && p.seq > e.floorPoint.seq {
		e.floorPoint = p
		s.markDirty(e.rowProgress)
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

// dropCarriedIfNowSparse looks at all runs of the channel once the emitter has filtered its first event. From then on it no
// longer needs the resolved events inside any of its pending batches, and their runs would hold the floor.
func (s *state) dropCarriedIfNowSparse(e *emitter, wasSparse bool) {
	if e.sparse() && !wasSparse {
		s.dropCarried(e.ch, 1, e.ch.seq)
	}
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

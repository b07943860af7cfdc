package fsm

import (
	"slices"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

func (s *state) purge(p command.Purge) command.PlainResult {
	e := s.emitter(p.EmitterRef)
	switch {
	case e == nil:
		return command.PlainResult{Status: command.NoSuchEmitter}
	case p.Last > e.ch.seq:
		return command.PlainResult{Status: command.Malformed}
	case p.Selected != nil:
		return s.purgeSelected(e, p.Last, p.Selected)
	}
	return s.purgeUpTo(e, p.Last).Result()
}

// purgeUpTo discards the deliveries up to last, even while the emitter runs.
func (s *state) purgeUpTo(e *emitter, last uint64) (counts command.PurgeCounts) {
	// Later events may have joined the last batch. Nobody has seen an open batch, but a closed one may be on its way to the
	// destination, and must then stay whole (I6).
	if last > e.cut {
		for seq := e.cut + 1; seq <= last && last < e.ch.seq; seq++ {
			s.leaveOut(e, seq)
		}
		s.cutOpen(e)
	} else if b, ok := e.batches.find(last); ok && e.nextUnresolved(last+1, b.Last) <= b.Last {
		counts.Kept = uint64(e.pendingIn(Batch{b.First, last}))
		last = b.First - 1
	}
	if last <= e.low {
		return counts
	}

	if e.routes() {
		r := &e.routing
		r.decided = max(r.decided, last)
		r.old = slices.DeleteFunc(r.old, func(o oldSelection) bool { return o.last <= last })
		s.markDirty(e.rowRouting())
	}

	counts.Discarded = s.discardRanges(e, []command.Outcome{{First: e.low + 1, Last: last}})
	s.fenceAfterPurge(e)
	return counts
}

func (s *state) purgeSelected(e *emitter, last uint64, selected *command.PurgeSelection) command.PlainResult {
	if !s.stopped(&e.placement) || e.pausedAt != selected.PausedAt {
		return command.PlainResult{Status: command.StaleSpec}
	}

	var ranges []command.Outcome
	for _, seq := range selected.Seqs {
		if seq > min(last, e.lastDecided(), e.low+Window) {
			return command.PlainResult{Status: command.Malformed}
		}
		if !e.has(seq) {
			ranges = extendRanges(ranges, seq)
		}
	}

	if last > e.cut {
		s.cutOpen(e)
	}
	discarded := s.discardRanges(e, ranges)

	// Only a queue keeps running during a pause.
	if discarded > 0 && e.spec.Queue != nil {
		s.fenceAfterPurge(e)
	}
	return command.PurgeCounts{Discarded: discarded}.Result()
}

// purgeEvents is a purge with a selection that also keeps the ids of stuck batches right, and can discard dead letters.
func (s *state) purgeEvents(p command.PurgeEvents) command.PlainResult {
	e := s.emitter(p.EmitterRef)
	if e == nil {
		return command.PlainResult{Status: command.NoSuchEmitter}
	}

	// A stuck batch has the id of its first event. Whoever looks that up later should learn what has become of it.
	var closed []closedLetter
	for _, seq := range p.Seqs {
		if head, ok := e.stuckHead(seq); ok {
			closed = append(closed, closedLetter{ref: e.ref(), seq: seq, position: head.Head, kind: delivery.Discarded, stamp: s.stamp})
		}
	}

	leftOut := slices.DeleteFunc(slices.Clone(p.LeftOut), e.has)

	result := s.purge(p.Purge())
	if result.Status != command.OK {
		return result
	}

	for _, seq := range leftOut {
		if e.has(seq) {
			s.leaveOut(e, seq)
		}
	}
	for _, l := range closed {
		s.rememberClosed(l)
	}
	for _, h := range p.Heads {
		if t, ok := e.stuckHead(h.Seq); ok {
			wait := t.Wait
			wait.Head = h.Position
			s.setWait(e, t, wait)
			s.markDirty(t.row)
		}
	}

	counts := command.PurgeCountsOf(result)
	if p.Letters {
		s.purgeLetters(e, p.Seqs, &counts)
	}
	return counts.Result()
}

// purgeLetters discards the open dead letters among seqs, unless a replay has claimed them.
func (s *state) purgeLetters(e *emitter, seqs []uint64, counts *command.PurgeCounts) {
	// The newest go first, because removing a letter moves all later ones.
	for _, seq := range slices.Backward(seqs) {
		if _, _, state := e.openLetter(seq); state != delivery.LetterOpen {
			continue
		}
		if e.claims[seq] != nil {
			counts.Kept++
			continue
		}

		s.updateLetters(e, &command.Outcome{First: seq, Last: seq, Kind: delivery.Discarded})
		counts.Discarded++
	}

	if n := len(seqs); n > 0 {
		s.dropCarried(e.ch, seqs[0], seqs[n-1])
		s.markDirty(e.rowProgress)
	}
}

// PurgesEvents reports whether the cluster has the feature level for command.PurgeEvents.
func (m *Machine) PurgesEvents() bool { return m.Feature() >= secondLevel }

// UnfinishedRange is PendingRange for a purge that also takes dead letters. It returns each open one as a range of its own.
func (m *Machine) UnfinishedRange(ref delivery.EmitterRef, first, last uint64) (Batch, bool) {
	return m.pendingOrLetter(ref, first, last, false)
}

// fenceAfterPurge starts a new epoch. The owner then forgets the events that it has read, and can neither send nor lease one
// that was discarded.
func (s *state) fenceAfterPurge(e *emitter) {
	s.endClaims(e, "the emitter was purged")
	e.edit(s).epoch++

	// An owner that was cut off must apply the purge before it gets its lease back.
	s.moved = true
}

// extendRanges adds a sequence number that is above all those in ranges.
func extendRanges(ranges []command.Outcome, seq uint64) []command.Outcome {
	if n := len(ranges); n > 0 && ranges[n-1].Last == seq-1 {
		ranges[n-1].Last = seq
		return ranges
	}
	return append(ranges, command.Outcome{First: seq, Last: seq})
}

// discardRanges discards the pending deliveries in the ranges, and returns their number.
func (s *state) discardRanges(e *emitter, ranges []command.Outcome) (n uint64) {
	low := e.low
	for i := range ranges {
		n += s.discardRange(e, &ranges[i])
	}
	s.releaseResolved(e, low, ranges)
	return n
}

// discardRange is resolveRange for discarded deliveries, which it also counts and remembers.
func (s *state) discardRange(e *emitter, o *command.Outcome) uint64 {
	s.markPendingDiscarded(e, o.First, o.Last)
	n := s.resolveRange(e, o, nil)
	e.discarded += n
	return n
}

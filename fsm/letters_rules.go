package fsm

import (
	"slices"
	"sort"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// addLetters turns the outcome's unresolved deliveries into dead letters or poison.
func (s *state) addLetters(e *emitter, o *command.Outcome) {
	attempts := e.attemptsOf(o)
	proto := letterRange{
		poison:      o.Kind == delivery.Poison,
		class:       o.Class,
		status:      o.Status,
		attempts:    attempts,
		reason:      o.Reason,
		at:          o.At,
		stamp:       s.stamp,
		node:        e.owner,
		epoch:       e.epoch,
		batch:       o.Batch,
		fingerprint: o.Fingerprint,
		cause:       o.Cause,
	}

	// Deliveries that are already resolved leave gaps, and each gap starts a new range.
	var d *letterRange
	n := s.resolveRange(e, o, func(seq uint64) {
		if d == nil || d.first+uint64(len(d.letters)) != seq {
			next := proto
			d = &next
			d.first = seq
			d.row = rowKey(tableDead, e.ch.index, e.index, seq)
			e.insertLetters(d)
			s.markDirty(d.row)
		}

		d.letters = append(d.letters, letterSlot{position: positionOf(o, seq)})
		s.open[s.letterID(e.ref(), positionOf(o, seq))] = letterRef{e, seq}
		if seq <= e.lettersCarriedTo && e.ch.carried.covers(seq) == nil {
			e.lettersCarriedTo = seq - 1
		}
	})

	s.entry.news.letters.add(e.ch)
	e.letterSlots += n
	if proto.poison {
		e.poison += n
	} else {
		e.dead += n
	}
}

// lettersAt returns the index of the first letter range that starts after seq.
func (e *emitter) lettersAt(seq uint64) int {
	return sort.Search(len(e.letters), func(i int) bool { return e.letters[i].first > seq })
}

func (e *emitter) insertLetters(d *letterRange) {
	e.letters = slices.Insert(e.letters, e.lettersAt(d.first), d)
}

// updateLetters applies a replay outcome or a discard to the open dead letters in its range.
func (s *state) updateLetters(e *emitter, o *command.Outcome) {
	// A retried proposal finds no claim.
	if o.Kind == delivery.ReplayFailed && s.feature >= secondLevel && e.claims[o.First] != nil {
		s.setLatestFailure(e, o)
	}

	for i := max(e.lettersAt(o.First)-1, 0); i < len(e.letters) && e.letters[i].first <= o.Last; {
		d := e.letters[i]
		open := false
		for j := range d.letters {
			l := &d.letters[j]
			if seq := d.first + uint64(j); !l.closed && o.First <= seq && seq <= o.Last {
				s.updateLetter(e, d, l, seq, o)
			}
			open = open || !l.closed
		}

		if open {
			i++
		} else {
			s.markDirty(d.row)
			e.removeLetters(i)
		}
	}
}

// updateLetter ends a letter's claim, and closes the letter unless the replay failed. A failure counts only
// while the letter is claimed, so a retried proposal counts once.
func (s *state) updateLetter(e *emitter, d *letterRange, l *letterSlot, seq uint64, o *command.Outcome) {
	claimed := e.claims[seq] != nil
	s.unclaim(e, seq)

	if o.Kind == delivery.ReplayFailed {
		if claimed {
			l.replays += o.Attempts
			l.replayRejected = l.replayRejected || delivery.RejectedForGood(o.Class, o.Cause)
			s.markDirty(d.row)
		}
		return
	}

	s.markDirty(d.row)
	l.closed = true
	delete(s.open, s.letterID(e.ref(), l.position))
	s.rememberClosed(closedLetter{
		ref:      e.ref(),
		seq:      seq,
		position: l.position,
		kind:     o.Kind,
		stamp:    s.stamp,
	})

	if d.poison {
		e.poison--
	} else {
		e.dead--
	}
	switch o.Kind {
	case delivery.Replayed:
		e.delivered++
	case delivery.Filtered:
		e.routing.filtered++
		s.markDirty(e.rowRouting())
	default:
		e.discarded++
		s.markDiscarded(e, seq, 1)
	}
}

// setLatestFailure makes a failed replay the failure by which its open dead letters are shown, grouped and selected. It returns
// their ranges, which have no other open letters. The stamp stays, because a selection by time means the first failure.
func (s *state) setLatestFailure(e *emitter, o *command.Outcome) (changed []*letterRange) {
	s.splitLetters(e, o.First)
	s.splitLetters(e, o.Last+1)

	for _, d := range e.letters[max(e.lettersAt(o.First)-1, 0):e.lettersAt(o.Last)] {
		from := min(o.First-min(o.First, d.first), uint64(len(d.letters)))
		to := min(o.Last-d.first, uint64(len(d.letters))-1) + 1
		if from >= to || !anyOpen(d.letters[from:to]) {
			continue
		}

		// A rejection is final, or a 400 followed by a 503 would resume the scheduled replays.
		for i := range d.letters {
			l := &d.letters[i]
			l.replayRejected = d.rejected(l) || delivery.RejectedForGood(o.Class, o.Cause)
		}

		d.class, d.status, d.reason = o.Class, o.Status, o.Reason
		d.fingerprint = o.Fingerprint
		d.at = o.At

		// Having been left out of its batch decides a letter's batch id, and whether the filter applies again.
		if !d.cause.LeftOut() && !o.Cause.LeftOut() {
			d.cause = o.Cause
		}

		s.markDirty(d.row)
		changed = append(changed, d)
	}

	s.entry.news.letters.add(e.ch)
	return changed
}

// splitLetters lets a new range begin at seq, if the range that contains seq has open letters on both sides of that place.
func (s *state) splitLetters(e *emitter, seq uint64) {
	d, l := e.letterAt(seq)
	if l == nil {
		return
	}
	before, rest := d.letters[:seq-d.first], d.letters[seq-d.first:]
	if !anyOpen(before) || !anyOpen(rest) {
		return
	}

	second := *d
	second.first = seq
	second.letters = rest
	second.row = rowKey(tableDead, e.ch.index, e.index, seq)
	d.letters = slices.Clip(before)

	e.insertLetters(&second)
	s.markDirty(d.row)
	s.markDirty(second.row)
}

func anyOpen(letters []letterSlot) bool {
	return slices.ContainsFunc(letters, func(l letterSlot) bool { return !l.closed })
}

// indexLetters adds the open letters of d to the index by id.
func (s *state) indexLetters(e *emitter, d *letterRange) {
	for i := range d.letters {
		if !d.letters[i].closed {
			s.open[s.letterID(e.ref(), d.letters[i].position)] = letterRef{e, d.first + uint64(i)}
		}
	}
}

// removeLetters drops the i-th range. It avoids copying in the common case of the first range.
func (e *emitter) removeLetters(i int) {
	e.letterSlots -= uint64(len(e.letters[i].letters))
	if i == 0 {
		e.letters[0] = nil
		e.letters = e.letters[1:]
		return
	}
	e.letters = slices.Delete(e.letters, i, i+1)
}

// oldestLetter returns the index of the lowest open dead letter or poison whose event was not carried, or
// noIndex. Positions rise with sequence numbers.
func (e *emitter) oldestLetter() uint64 {
	if _, l := e.oldestUncarried(); l != nil {
		return l.position.Index
	}
	return noIndex
}

// oldestUncarried returns the lowest open letter whose event was not carried. Without one it returns nil, and a
// sequence number above all letters.
func (e *emitter) oldestUncarried() (seq uint64, _ *letterSlot) {
	seq = e.lettersCarriedTo + 1
	for _, d := range e.letters[max(e.lettersAt(seq)-1, 0):] {
		for seq = max(seq, d.first); seq-d.first < uint64(len(d.letters)); seq++ {
			if l := &d.letters[seq-d.first]; !l.closed && e.ch.carried.covers(seq) == nil {
				return seq, l
			}
		}
	}
	return seq, nil
}

// skipCarriedLetters advances each emitter's lettersCarriedTo past its carried dead letters, so that floor does not visit them
// again and again.
func (s *state) skipCarriedLetters() {
	for _, c := range s.active {
		for _, e := range c.emitters {
			seq, _ := e.oldestUncarried()
			e.lettersCarriedTo = seq - 1
		}
	}
}

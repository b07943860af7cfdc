package fsm

import (
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// applyOutcomes applies an owner's outcomes, or none of them if any is invalid. The first final outcome of a
// delivery wins, so retrying the command is safe.
//
// The check of the owner and the epoch is the fence that owners.go describes.
func (s *state) applyOutcomes(o command.Outcomes) command.OutcomesResult {
	e := s.emitter(o.EmitterRef)
	switch {
	case e == nil:
		return command.OutcomesResult{Status: command.NoSuchEmitter}
	case e.epoch != o.Epoch || e.owner != o.Node || o.Node == "":
		return command.OutcomesResult{Status: command.StaleEpoch}
	}

	for i := range o.Outcomes {
		if !e.validOutcome(&o.Outcomes[i]) {
			return command.OutcomesResult{Status: command.Malformed}
		}
	}

	low := e.low
	wasSparse := e.sparse()
	for i := range o.Outcomes {
		s.applyOutcome(e, &o.Outcomes[i])
	}
	s.releaseResolved(e, low, o.Outcomes)
	s.dropCarriedIfNowSparse(e, wasSparse)
	return command.OutcomesResult{Status: command.OK}
}

// releaseResolved lets go of the log and the rows that the outcomes have made unnecessary. low is the
// low-water mark before them.
func (s *state) releaseResolved(e *emitter, low uint64, outcomes []command.Outcome) {
	s.markDirty(e.rowProgress)
	if e.low > low || len(e.ch.carried.runs) > 0 {
		s.advanceFloorPoint(e)
		s.dropCarriedOf(e, outcomes)
	}

	for i := range outcomes {
		s.forgetBatches(e, outcomes[i].First, outcomes[i].Last)
	}
}

// validOutcome reports whether o covers decided deliveries in closed batches within the window, and
// lists a position for each dead letter.
func (e *emitter) validOutcome(o *command.Outcome) bool {
	if o.Wait != (command.Wait{}) && o.Kind != delivery.Failed {
		return false
	}
	if o.First <= e.start || o.First > o.Last || o.Last > e.lastDecided() || o.First > e.low+Window {
		return false
	}

	if o.Kind != delivery.Dead && o.Kind != delivery.Poison {
		return len(o.Positions) == 0
	}
	if uint64(len(o.Positions)) != o.Last-o.First+1 {
		return false
	}
	for i := range o.Positions {
		if o.Positions[i].IsZero() || (i > 0 && o.Positions[i-1].Compare(o.Positions[i]) >= 0) {
			return false
		}
	}
	return true
}

func (s *state) applyOutcome(e *emitter, o *command.Outcome) {
	switch o.Kind {
	case delivery.Delivered:
		e.delivered += s.resolveRange(e, o, nil)
	case delivery.Lost:
		e.lost += s.resolveRange(e, o, nil)
	case delivery.Expired:
		s.discardRange(e, o)
	case delivery.Moved:
		n := s.resolveRange(e, o, nil)
		e.delivered += n
		e.moved += n
	case delivery.Filtered:
		s.updateLetters(e, o)
		e.routing.filtered += s.resolveRange(e, o, nil)
		s.markDirty(e.rowRouting())
	case delivery.Dead, delivery.Poison:
		s.addLetters(e, o)
	case delivery.Failed, delivery.Attempted:
		s.noteAttempt(e, o)
	case delivery.Replayed, delivery.ReplayFailed, delivery.Discarded:
		s.updateLetters(e, o)
	}
}

// resolveRange resolves the outcome's unresolved deliveries, calls each for them, and returns their number.
// It drops the retry state of batches that are now fully resolved.
func (s *state) resolveRange(e *emitter, o *command.Outcome, each func(seq uint64)) (n uint64) {
	if each == nil {
		n = s.resolveAll(e, max(o.First, e.low+1), o.Last)
	} else {
		n = s.resolveEach(e, max(o.First, e.low+1), o.Last, each)
	}

	if n > 0 && len(e.retries) > 0 {
		e.batches.each(o.First, func(r Batch) bool {
			if r.First > o.Last {
				return false
			}
			if t := e.retries[r.First]; t != nil && e.hasAll(r.First, r.Last) {
				e.removeRetry(r.First)
				s.markDirty(t.row)
			}
			return len(e.retries) > 0
		})
	}
	return n
}

func positionOf(o *command.Outcome, seq uint64) event.Position { return o.Positions[seq-o.First] }

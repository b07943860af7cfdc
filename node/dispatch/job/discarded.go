package job

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"penstock/emit"
	"penstock/fsm"
)

// ownID is the id that an event had before the job gave it a new one. Its producer cancels it by that id.
type ownID struct {
	seq uint64
	id  string
}

const reasonCopiesUnknown = "a later copy of it may have been discarded, and not all of those could be checked; " +
	"send it anyway with include_cancelled (--include-cancelled)"

// discardCheck finds the events that a job must not send, because its target has discarded them or a later copy of them. It is
// safe for concurrent use.
type discardCheck struct {
	machine *fsm.Machine
	job     *fsm.Job
	copies  *discardedCopies // nil if the job need not look for them
}

func (s *Service) newDiscardCheck(j *fsm.Job) discardCheck {
	check := discardCheck{machine: s.deps.Machine, job: j}

	// The search reads every discarded event, so spare it the emitters that have never taken a copy.
	if target, _ := check.machine.Emitter(j.TargetRef()); j.SkipDiscarded && check.machine.MayHaveCopies(j.TargetRef()) {
		check.copies = s.discardedCopiesOf(&target)
	}
	return check
}

// fateOf judges an event. id is the event's own.
func (c discardCheck) fateOf(ctx context.Context, d *emit.Delivery, id string) (fate, error) {
	j := c.job
	if !j.SkipDiscarded {
		return notDiscarded, nil
	}
	if c.machine.Discarded(j.TargetRef(), d.Seq, d.Event.Source, id) || d.Event.DiscardedBeforeRestore(j.To) {
		return wasDiscarded, nil
	}
	return c.copies.fateOf(ctx, d)
}

// leavesOut reports whether a selected event was or may have been discarded. If so, it counts the event.
func (c *cutter) leavesOut(ctx context.Context, it item) (bool, error) {
	switch fate, err := c.discards.fateOf(ctx, &it.Delivery, it.Event.ID); {
	case err != nil || fate == notDiscarded:
		return false, err
	case fate == copiesUnknown:
		c.reject(it, reasonCopiesUnknown)
	default:
		c.open.discarded++
		c.skip(it.Seq, 1)
	}
	return true, nil
}

// keepOwnID remembers the id of an event that is about to get a new one.
func (c *cutter) keepOwnID(it item) {
	if c.job.SkipDiscarded {
		c.open.ownIDs = append(c.open.ownIDs, ownID{it.Seq, strings.Clone(it.Event.ID)})
	}
}

// dropDiscarded takes the events out of the step's batch that were discarded since they were read. After an error, the batch
// still has the events that couldn't be judged.
func (s *step) dropDiscarded(ctx context.Context, discards discardCheck) error {
	all := s.batch.Deliveries
	rest := all[:0]
	for i := range all {
		switch fate, err := discards.fateOf(ctx, &all[i], s.ownIDOf(&all[i])); {
		case err != nil:
			s.batch.Deliveries = append(rest, all[i:]...)
			return err
		case fate == notDiscarded:
			rest = append(rest, all[i])
		case fate == copiesUnknown:
			s.fail(all[i:i+1], emit.Result{Reason: "not sent: " + reasonCopiesUnknown})
		default:
			s.discarded++
			s.results.Skipped++
		}
	}

	s.batch.Deliveries = rest
	return nil
}

func (s *step) ownIDOf(d *emit.Delivery) string {
	at, replaced := slices.BinarySearchFunc(s.ownIDs, d.Seq, func(o ownID, seq uint64) int { return cmp.Compare(o.seq, seq) })
	if replaced {
		return s.ownIDs[at].id
	}
	return d.Event.ID
}

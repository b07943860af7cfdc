package job

import (
	"cmp"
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

// leavesOut reports whether a job must not send an event, because its target has discarded it. id is the event's own.
func leavesOut(m *fsm.Machine, j *fsm.Job, d *emit.Delivery, id string) bool {
	if !j.SkipDiscarded {
		return false
	}
	return m.Discarded(j.TargetRef(), d.Seq, d.Event.Source, id) || d.Event.DiscardedBeforeRestore(j.To)
}

// skipDiscarded counts a selected event that the job leaves out because it was discarded.
func (c *cutter) skipDiscarded(seq uint64) {
	c.open.discarded++
	c.skip(seq, 1)
}

// keepOwnID remembers the id of an event that is about to get a new one.
func (c *cutter) keepOwnID(it item) {
	if c.job.SkipDiscarded {
		c.open.ownIDs = append(c.open.ownIDs, ownID{it.Seq, strings.Clone(it.Event.ID)})
	}
}

// dropDiscarded takes the events out of the step's batch that were discarded since they were read.
func (s *step) dropDiscarded(m *fsm.Machine, j *fsm.Job) {
	rest := s.batch.Deliveries[:0]
	for i := range s.batch.Deliveries {
		d := &s.batch.Deliveries[i]
		if leavesOut(m, j, d, s.ownIDOf(d)) {
			s.discarded++
			s.results.Skipped++
			continue
		}
		rest = append(rest, *d)
	}
	s.batch.Deliveries = rest
}

func (s *step) ownIDOf(d *emit.Delivery) string {
	at, replaced := slices.BinarySearchFunc(s.ownIDs, d.Seq, func(o ownID, seq uint64) int { return cmp.Compare(o.seq, seq) })
	if replaced {
		return s.ownIDs[at].id
	}
	return d.Event.ID
}

package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// Unfinished returns the parts of the job's range that have no results yet, in ascending order.
func (j *Job) Unfinished() []command.SeqRange {
	if len(j.gaps) > 0 || j.Next > j.Last {
		return j.gaps
	}
	return []command.SeqRange{{First: j.Next, Next: j.Last + 1}}
}

// setUnfinished stores gaps only if finished parts lie behind the first unfinished one, so that each state has one form.
func (j *Job) setUnfinished(unfinished []command.SeqRange) {
	j.Next = j.Last + 1
	j.gaps = nil
	if len(unfinished) == 0 {
		return
	}

	j.Next = unfinished[0].First
	if unfinished[0].Next <= j.Last {
		j.gaps = unfinished
	}
}

// subtractRanges returns what lies in from but not in remove. All three lists ascend.
func subtractRanges(from, remove []command.SeqRange) (rest []command.SeqRange) {
	for _, r := range from {
		for len(remove) > 0 && remove[0].First < r.Next {
			cut := remove[0]
			if cut.First > r.First {
				rest = append(rest, command.SeqRange{First: r.First, Next: cut.First})
			}
			r.First = max(r.First, cut.Next)

			if cut.Next > r.Next {
				break // It may cover a part of the next range too.
			}
			remove = remove[1:]
		}

		if r.First < r.Next {
			rest = append(rest, r)
		}
	}
	return rest
}

func countSeqs(ranges []command.SeqRange) (n uint64) {
	for _, r := range ranges {
		n += r.Next - r.First
	}
	return n
}

// reportingJob returns the job and its target if a report comes from the target's owner. The job may have ended, because its
// last attempts can outlast it.
func (s *state) reportingJob(id [16]byte, epoch uint64, node string) (*Job, *emitter, command.PlainResult) {
	j := s.jobs.byID(id)
	if j == nil {
		return nil, nil, jobRejection(command.Malformed, "no such job")
	}

	e := s.emitter(j.TargetRef())
	if e == nil || e.epoch != epoch || e.owner != node || node == "" {
		return nil, nil, jobRejection(command.StaleEpoch, "the emitter has another owner")
	}
	return j, e, command.PlainResult{Status: command.OK}
}

// advanceJob applies the report of feature level 1, which can only move the cursor.
func (s *state) advanceJob(c command.JobProgress) command.PlainResult {
	j, e, res := s.reportingJob(c.ID, c.Epoch, c.Node)
	switch {
	case res.Status != command.OK:
		return res
	case c.Next == j.Next: // a retried proposal
		return res
	case c.From != j.Next || c.Next < c.From || c.Next > j.Last+1 || len(j.gaps) > 0:
		return jobRejection(command.Malformed, "progress from %d to %d, but the job is at %d of %d", c.From, c.Next, j.Next, j.Last)
	}

	j.Next = c.Next
	s.addJobResults(j, e, c.JobResults, c.Resolved, c.Filtered)
	if j.Resolves() {
		s.rejectLetters(e, c.Rejected)
	}
	s.endJobIfOver(j)
	return res
}

// finishSteps applies the results of parts of a job's range.
func (s *state) finishSteps(c command.JobSteps) command.PlainResult {
	j, e, res := s.reportingJob(c.ID, c.Epoch, c.Node)
	if res.Status != command.OK {
		return res
	}

	before := j.Unfinished()
	after := subtractRanges(before, c.Finished)
	reported := countSeqs(c.Finished)
	news := countSeqs(before) - countSeqs(after)

	// A report without finished steps has only the last failures of a job that is stopping.
	isNew := news == reported && (reported > 0 || s.isStopping(j))
	if news > 0 && !isNew {
		return jobRejection(command.Malformed, "only %d of the %d reported sequence numbers are unfinished", news, reported)
	}

	if isNew {
		j.setUnfinished(after)
		j.Discarded += c.Discarded
		s.addJobResults(j, e, c.JobResults, c.Resolved, c.Filtered)
		if j.Resolves() {
			s.failLetters(e, c.FailedLetters)
		}
		s.endJobIfOver(j)
	}
	if c.Stopped {
		s.jobStopped(j)
	}
	return res
}

// addJobResults counts the results of the parts that have just finished, and closes their dead letters.
func (s *state) addJobResults(j *Job, target *emitter, results command.JobResults, resolved, filtered []uint64) {
	j.noteProgress(s.stamp)
	j.Add(results)
	if j.FromLog {
		j.Total = j.Events() + countSeqs(j.Unfinished()) // the events that weren't asked for don't count
	} else {
		j.Total = max(j.Total, j.Events()) // a selected dead letter takes the others of its batch along
	}
	s.markDirty(j.row())

	if j.Resolves() && len(resolved) > 0 {
		s.resolveLetters(target, resolved, delivery.Replayed)
	}
	if j.Resolves() && len(filtered) > 0 {
		s.resolveLetters(target, filtered, delivery.Filtered)
		s.advanceFloorPoint(target) // the emitter may have become sparse
	}
}

// endJobIfOver ends a job that is complete, or in which too many keys have failed.
func (s *state) endJobIfOver(j *Job) {
	switch {
	case j.State.Final():
		j.Blocked = nil
	case j.Next > j.Last:
		j.Skipped += j.Pending() // dead letters that were discarded before their turn
		s.endJob(j, command.JobDone, "")
	case len(j.Blocked) > maxBlockedKeys:
		s.endJob(j, command.JobAborted, fmt.Sprintf("events of more than %d keys have failed", maxBlockedKeys))
	}
}

// rejectLetters ends the scheduled replays of dead letters that the destination has rejected during a job.
func (s *state) rejectLetters(e *emitter, seqs []uint64) {
	for _, seq := range seqs {
		if d, l := e.letterAt(seq); l != nil && !l.closed && !d.rejected(l) {
			l.replayRejected = true
			s.markDirty(d.row)
		}
	}
}

// failLetters records the failed attempts of a job at dead letters.
func (s *state) failLetters(e *emitter, failures []command.Outcome) {
	for i := range failures {
		o := &failures[i]
		for _, d := range s.setLatestFailure(e, o) {
			for k := range d.letters {
				if l := &d.letters[k]; !l.closed {
					l.replays += o.Attempts
				}
			}
		}
	}
}

// resolveLetters closes dead letters. Unlike updateLetters, it moves the emitter's list only once,
// because a job closes thousands of letters in the middle of it.
func (s *state) resolveLetters(e *emitter, seqs []uint64, as delivery.Kind) {
	for _, seq := range seqs {
		if d, l := e.letterAt(seq); l != nil && !l.closed {
			s.updateLetter(e, d, l, seq, &command.Outcome{Kind: as})
		}
	}

	// Remove the ranges that are now fully closed.
	first, last := seqs[0], seqs[len(seqs)-1]
	from, to := max(e.lettersAt(first)-1, 0), e.lettersAt(last)
	open := slices.DeleteFunc(e.letters[from:to], func(d *letterRange) bool {
		closed := !anyOpen(d.letters)
		if closed {
			e.letterSlots -= uint64(len(d.letters))
		}
		return closed
	})
	e.letters = slices.Delete(e.letters, from+len(open), to)

	s.dropCarried(e.ch, first, last)
	s.markDirty(e.rowProgress)
}

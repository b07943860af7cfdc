package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// A move task is a job that takes the waiting events out of a queue (docs/internals/design/delivery.md#move-tasks).
//
// Invariant: a pending event of the queue is either held by the task or open to workers, never both. The task's start and
// its end each begin a new epoch, so no lease is committed by a Run that has divided the events in another way.

// moveConflict returns the reason why a move task cannot start at an emitter, or "".
func (s *state) moveConflict(e *emitter, c command.JobStart) string {
	from, to := e.spec.Queue, s.queues[c.Destination]
	switch {
	case from == nil || c.FromLog || c.Target != c.EmitterIndex:
		return "only the events of a queue can be moved"
	case c.Destination == "":
		return ""
	case to == nil || to.spec.Draining:
		return fmt.Sprintf("the destination %s is not a queue that takes events", c.Destination)
	case to == e:
		return "the destination is the queue itself"
	case to.spec.Queue.FIFO() != from.FIFO():
		return "the destination must be a FIFO queue if and only if the source is"
	}
	return ""
}

// coverQueue sets the job's range to the events that are now pending for e. Later events are left out, so that the job ends
// even if the moved events fail again and return.
func (j *Job) coverQueue(e *emitter) {
	j.Next = e.low + 1
	j.Last = e.ch.seq
	j.Total = e.pending()
	j.Progressed = j.Started
}

func (j *Job) noteProgress(stamp int64) {
	if j.Move {
		j.Progressed = stamp
	}
}

// restartQueue begins a new epoch if j is a move task.
func (s *state) restartQueue(j *Job) {
	if e := s.emitter(j.EmitterRef); j.Move && e != nil {
		s.endClaims(e, "a move task has started or ended")
		e.edit(s).epoch++
	}
}

// holds reports whether the move task owns the event, assuming that it is unresolved. The queue keeps the events that were
// leased when the task started, and those that its own redrive may already have copied. The result is stable, because any
// later lease also ends after the start.
func (j *Job) holds(e *emitter, seq uint64) bool {
	if !j.Move || j.State.Final() || seq > j.Last || e.spec.Queue == nil {
		return false
	}

	t := e.retries[seq]
	if t == nil {
		return true
	}

	maxAttempts := e.spec.Retry.MaxAttempts
	redriven := e.spec.Queue.Redrive != "" && maxAttempts > 0 && int(t.Attempts-t.Excused) >= maxAttempts
	return t.LastFailed+t.RetryAfter < j.Started && !redriven
}

// HeldForMove reports whether an unfinished move task keeps an event of a queue from the workers.
func (m *Machine) HeldForMove(ref delivery.EmitterRef, seq uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	j, e := m.mu.jobs.using(ref), m.mu.emitter(ref)
	return j != nil && e != nil && j.holds(e, seq)
}

// applyMove adds the copies and resolves their originals in one step. So no event is ever in both queues or in neither.
func (s *state) applyMove(c command.JobMove) (command.RequestResult, error) {
	j := s.jobs.byID(c.ID)
	res, err := s.applyRequest(c.Body, func(to *channel) command.Status { return s.fenceMove(j, &c, to) })
	if err != nil || res.Status != command.OK {
		return res, err
	}

	e := s.emitter(j.EmitterRef)
	low := e.low
	outcomes := make([]command.Outcome, len(c.Seqs))
	for i, seq := range c.Seqs {
		outcomes[i] = command.Outcome{Kind: delivery.Moved, First: seq, Last: seq}
		s.applyOutcome(e, &outcomes[i])
	}
	s.releaseResolved(e, low, outcomes)

	j.Delivered += uint64(len(c.Seqs))
	j.Total = max(j.Total, j.Events())
	j.noteProgress(s.stamp)
	s.markDirty(j.row())
	return res, nil
}

// fenceMove returns OK if the task j, which may be nil, may move these events to that channel now.
func (s *state) fenceMove(j *Job, c *command.JobMove, to *channel) command.Status {
	if j == nil || j.State != command.JobRunning || j.EmitterRef != c.EmitterRef || len(c.Seqs) == 0 {
		return command.AlreadyClosed
	}

	// The owner checks this too, but finds queues by name, and a name can pass to another channel at any moment.
	if !j.MayAddTo(to.index) {
		return command.AlreadyClosed
	}

	e := s.emitter(j.EmitterRef) // its removal ends the task
	next := j.Next
	for _, seq := range c.Seqs {
		if seq < next || e.has(seq) || !j.holds(e, seq) || !e.validOutcome(&command.Outcome{Kind: delivery.Moved, First: seq, Last: seq}) {
			return command.AlreadyClosed
		}
		next = seq + 1
	}
	return command.OK
}

// JobChannels returns the channels on which a job needs an operator, sorted. Those are its own, which is "" if it has been
// deleted, and for a move those of the queue that it names, or else of the queues that redrive to this one.
func (m *Machine) JobChannels(j command.JobStart) []string {
	own, _ := m.ChannelByIndex(j.ChannelIndex)
	channels := []string{own.Name}

	m.mu.RLock()
	defer m.mu.RUnlock()

	from := m.mu.emitter(j.EmitterRef)
	movesBack := j.Move && j.Destination == "" && from != nil
	for name, q := range m.mu.queues {
		if name == j.Destination || (movesBack && m.mu.queues[q.spec.Queue.Redrive] == from) {
			channels = append(channels, q.ch.spec.Name)
		}
	}
	slices.Sort(channels)
	return slices.Compact(channels)
}

// ScopeChannels returns the channels to which a job may add events, on which starting or resuming it needs an operator too.
// A replay has none. "" stands for any channel, or for one that this node has yet to learn of.
func (m *Machine) ScopeChannels(j command.JobStart) (channels []string) {
	if j.Move && len(j.Scope) == 0 {
		return []string{""}
	}

	applied, _ := m.Applied()
	for _, index := range j.Scope {
		c, exists := m.ChannelByIndex(index)
		deleted := !exists && index <= applied
		if !deleted {
			channels = append(channels, c.Name)
		}
	}
	return channels
}

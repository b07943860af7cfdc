package fsm

import (
	"fmt"
	"slices"
	"strings"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// Removal is what a channel gives up with the emitters that a change removes.
type Removal struct {
	command.Losses
	// Deliveries describes their unresolved deliveries, for which the state machine rejects the change unless Discard is set.
	Deliveries []string
	// UnfinishedJobs describes the jobs that need them. Those are no reason for the state machine to reject the change, because it
	// must apply older logs as they were applied at the time.
	UnfinishedJobs []string
}

// Describe returns all of it in one line, or "" if nothing is given up.
func (r Removal) Describe() string {
	return strings.Join(slices.Concat(r.Deliveries, r.UnfinishedJobs), "; ")
}

// Removal returns what would be given up now if the channel got the spec want.
func (m *Machine) Removal(want *spec.Channel) Removal {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.removal(m.mu.names[want.Name], want.Emitters)
}

// removal returns what is given up if c, which may be nil, keeps only the emitters with the names of those in staying.
func (s *state) removal(c *channel, staying []spec.Emitter) (r Removal) {
	if c == nil {
		return r
	}

	aborted := map[*Job]bool{}
	for _, e := range c.emitters {
		if slices.ContainsFunc(staying, func(w spec.Emitter) bool { return w.Name == e.name }) {
			continue
		}

		if l := e.ledger(); l.Pending+l.Dead+l.Poison > 0 {
			r.Deliveries = append(r.Deliveries, fmt.Sprintf("emitter %s has %d pending, %d dead and %d poison deliveries",
				e.name, l.Pending, l.Dead, l.Poison))

			// The pending events of a drained emitter were never meant for it, so they count as filtered.
			if !e.drained(s) {
				r.Events += l.Pending + l.Dead + l.Poison
			}
		}

		if j := s.jobs.using(e.ref()); j != nil {
			r.UnfinishedJobs = append(r.UnfinishedJobs, fmt.Sprintf("emitter %s is in use by job %s, which is %s", e.name, j.Name(), j.State))
			aborted[j] = true
		} else if j := s.moveInto(e); j != nil {
			// Such a task belongs to the queue that it reads, so the removal doesn't abort it.
			r.UnfinishedJobs = append(r.UnfinishedJobs, fmt.Sprintf(
				"emitter %s receives the events of job %s, which is %s and would go on without moving them", e.name, j.Name(), j.State))
		}
	}

	r.Jobs = uint64(len(aborted))
	return r
}

// moveInto returns an unfinished move task that may add events to e, or nil. A task without a destination returns the
// events to the queues that redrive to its own.
func (s *state) moveInto(e *emitter) *Job {
	queue := e.spec.Queue
	if queue == nil {
		return nil
	}

	return s.jobs.find(func(j *Job) bool {
		if !j.Move || j.State.Final() || !j.MayAddTo(e.ch.index) {
			return false
		}
		if j.Destination != "" {
			return j.Destination == queue.Name
		}

		from := s.queues[queue.Redrive]
		return from != nil && from.ref() == j.EmitterRef
	})
}

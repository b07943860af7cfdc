package fsm

import (
	"fmt"
	"slices"
	"strings"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// Losses counts and describes what would be given up now if the channel got the spec want. Without Discard, the change is
// rejected unless the description is empty.
func (m *Machine) Losses(want *spec.Channel) (losses command.Losses, description string) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.losses(m.mu.names[want.Name], want.Emitters)
}

// losses counts and describes what is given up if c, which may be nil, keeps only the emitters with the names of those in staying.
func (s *state) losses(c *channel, staying []spec.Emitter) (losses command.Losses, description string) {
	if c == nil {
		return command.Losses{}, ""
	}

	var details []string
	aborted := map[*Job]bool{}
	for _, e := range c.emitters {
		if slices.ContainsFunc(staying, func(w spec.Emitter) bool { return w.Name == e.name }) {
			continue
		}

		if l := e.ledger(); l.Pending+l.Dead+l.Poison > 0 {
			details = append(details, fmt.Sprintf("emitter %s has %d pending, %d dead and %d poison deliveries",
				e.name, l.Pending, l.Dead, l.Poison))

			// The pending events of a drained emitter were never meant for it, so they count as filtered.
			if !e.drained(s) {
				losses.Events += l.Pending + l.Dead + l.Poison
			}
		}

		if j := s.jobs.using(e.ref()); j != nil {
			details = append(details, fmt.Sprintf("emitter %s is in use by job %s, which is %s", e.name, j.Name(), j.State))
			aborted[j] = true
		} else if j := s.moveInto(e); j != nil {
			details = append(details, fmt.Sprintf("emitter %s receives the events of job %s, which is %s", e.name, j.Name(), j.State))
		}
	}

	losses.Jobs = uint64(len(aborted))
	return losses, strings.Join(details, "; ")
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

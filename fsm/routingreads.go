package fsm

import (
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// decideAhead is how far beyond its low-water mark an emitter decides. Each such event takes a bit of the resolved
// set, so this is 32 MiB.
const decideAhead = 1 << 28

// Undecided is the next range of events that an emitter's owner must decide. It is empty if First > Last.
type Undecided struct {
	delivery.EmitterRef
	Channel, Emitter string
	Epoch            uint64
	First, Last      uint64
	Selection        spec.Selection
}

// Undecided returns a range for each of the node's emitters that has a filter, including paused ones.
func (m *Machine) Undecided(node string) (all []Undecided) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.routes() && e.owner == node {
				all = append(all, e.undecided())
			}
		}
	}
	return all
}

func (e *emitter) undecided() Undecided {
	selection, last := e.nextSelection()
	// This bounds the list. It cannot deadlock, because so many events include a fully decided batch.
	if len(e.routing.tooCostlyIn(e.low+1, e.cut)) > spec.MaxBatchEvents {
		last = e.lastDecided()
	}
	return Undecided{
		EmitterRef: e.ref(), Channel: e.ch.spec.Name, Emitter: e.name, Epoch: e.epoch,
		First: e.lastDecided() + 1, Last: min(last, e.low+decideAhead), Selection: selection,
	}
}

// decidedBatches is Machine.Batches for an emitter with a filter. It skips filtered events a word at a time.
// It stops at the last selected event, because the rest would otherwise be scanned after every entry.
func (e *emitter) decidedBatches(from uint64, limit int) (all []Batch) {
	decided, end := e.lastDecided(), e.routing.selected
	for len(all) < limit {
		from = e.nextUnresolved(from, end)
		c, ok := e.batches.find(from)
		if from > end || !ok || c.Last > decided {
			break
		}
		all, from = append(all, c), c.Last+1
	}
	return all
}

// Excluded returns the events of a batch that must not be sent, ascending: the resolved ones, and those that
// exceeded the cost limit of the filter. See Resolved.
func (m *Machine) Excluded(ref delivery.EmitterRef, c Batch) (resolved, tooCostly []uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e != nil {
		tooCostly = slices.Clone(e.routing.tooCostlyIn(c.First, c.Last))
	}
	return resolvedOf(e, c.First, c.Last), tooCostly
}

package owner

import (
	"maps"
	"time"

	"penstock/fsm"
	"penstock/internal/delivery"
)

// An emitter is busy if, between two counts, it has delivered busyRate events a second and 1/busyPart as many as the
// busiest one. It then stays busy for busyFor, so that bursts do not move it back and forth.
const (
	countInterval = 30 * time.Second
	busyRate      = 10
	busyPart      = 10
	busyFor       = 10 * time.Minute
)

// workload knows the busy emitters. The zero value knows none.
type workload struct {
	countedAt time.Time
	applied   uint64 // the index at that time
	delivered map[delivery.EmitterRef]uint64
	busyUntil map[delivery.EmitterRef]time.Time
}

// count samples the delivery counts, at most once per countInterval. It reports whether the set of busy emitters has changed.
func (w *workload) count(m *fsm.Machine, now time.Time) (changed bool) {
	if now.Sub(w.countedAt) < countInterval {
		return false
	}

	applied, _ := m.Applied()
	delivered := w.delivered
	if applied != w.applied {
		delivered = m.Delivered()
		changed = w.delivered != nil && w.markBusy(delivered, now)
	}

	w.countedAt = now
	w.applied = applied
	w.delivered = delivered

	before := len(w.busyUntil)
	maps.DeleteFunc(w.busyUntil, func(_ delivery.EmitterRef, until time.Time) bool { return now.After(until) })
	return changed || len(w.busyUntil) < before
}

// markBusy reports whether an emitter has become busy.
func (w *workload) markBusy(delivered map[delivery.EmitterRef]uint64, now time.Time) (added bool) {
	rise := func(ref delivery.EmitterRef) uint64 { return delivered[ref] - min(w.delivered[ref], delivered[ref]) }
	threshold := uint64(busyRate * now.Sub(w.countedAt).Seconds())
	for ref := range delivered {
		threshold = max(threshold, rise(ref)/busyPart)
	}

	if w.busyUntil == nil {
		w.busyUntil = map[delivery.EmitterRef]time.Time{}
	}
	for ref := range delivered {
		if rise(ref) >= threshold {
			added = added || !w.busy(ref)
			w.busyUntil[ref] = now.Add(busyFor)
		}
	}
	return added
}

func (w *workload) busy(ref delivery.EmitterRef) bool {
	_, ok := w.busyUntil[ref]
	return ok
}

package owner

import (
	"slices"
	"sync"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
)

// poisonWatch finds an emitter's oldest poison, for the sinks that must not get past it. The state machine alone would report
// it too late, because a Run sends later events without waiting for the commit of the poison.
//
// Like fsm.Machine.FirstPoison, it ignores events from below feature level 2.
type poisonWatch struct {
	machine *fsm.Machine
	ref     delivery.EmitterRef

	mu struct {
		sync.Mutex
		// uncommitted has the poison that was read, in ascending order. The Run's window bounds it.
		uncommitted []uint64
	}
}

// note must see each batch before the Run does. It does nothing on nil.
func (w *poisonWatch) note(b *emit.Batch) {
	if w == nil {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.dropCommittedLocked()

	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		if !d.Poison || d.Foreign || w.machine.PredatesLevel2(d.Position.Index) {
			continue
		}
		if at, known := slices.BinarySearch(w.mu.uncommitted, d.Seq); !known {
			w.mu.uncommitted = slices.Insert(w.mu.uncommitted, at, d.Seq)
		}
	}
}

func (w *poisonWatch) dropCommittedLocked() {
	for len(w.mu.uncommitted) > 0 && w.machine.Resolved(w.ref, w.mu.uncommitted[0]) {
		w.mu.uncommitted = w.mu.uncommitted[1:]
	}
}

// first implements emit.Config.FirstPoison.
func (w *poisonWatch) first() (seq uint64, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// In this order, poison that is committed in between is found twice rather than never.
	w.dropCommittedLocked()
	seq, ok = w.machine.FirstPoison(w.ref)

	if pending := w.mu.uncommitted; len(pending) > 0 && (!ok || pending[0] < seq) {
		return pending[0], true
	}
	return seq, ok
}

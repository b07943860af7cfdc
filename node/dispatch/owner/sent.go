package owner

import (
	"sync"

	"penstock/emit/target"
	"penstock/fsm"
	"penstock/internal/delivery"
)

// sentMarks remembers, for each emitter of this node, a sequence number above which no batch has been sent. A purge needs that
// to take events out of a batch (I6). The log can't tell, because it lacks the attempts that a pause or a crash has cut off.
//
// A process knows only its own attempts, so it assumes that earlier owners have sent every batch that they could have read.
// The zero value is ready to use, and safe for concurrent use.
type sentMarks struct {
	mu sync.Mutex
	of map[delivery.EmitterRef]*sentMark
	// firstNew is the lowest index of an emitter that was created during the life of this process, or 0 before start.
	firstNew uint64
}

type sentMark struct {
	epoch   uint64
	upTo    uint64         // covers all attempts but those of running
	running *target.Target // nil between two runs
}

// start notes the emitters that an earlier process of this node may have run.
func (m *sentMarks) start(existing []fsm.Ownership) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.firstNew = 1
	for _, o := range existing {
		m.firstNew = max(m.firstNew, o.Ref.EmitterIndex+1)
	}
}

// track follows the attempts of one run, until the returned function is called.
func (m *sentMarks) track(e *fsm.EmitterInfo, to *target.Target) (end func()) {
	mark := &sentMark{epoch: e.Epoch, upTo: m.upTo(e), running: to}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.of == nil {
		m.of = map[delivery.EmitterRef]*sentMark{}
	}
	m.of[e.EmitterRef] = mark

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		mark.upTo = max(mark.upTo, to.HighestSent())
		mark.running = nil
	}
}

func (m *sentMarks) forget(ref delivery.EmitterRef) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.of, ref)
}

// upTo returns the mark of an emitter that this node owns.
func (m *sentMarks) upTo(e *fsm.EmitterInfo) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Another owner would have needed an epoch in between.
	if mark := m.of[e.EmitterRef]; mark != nil && e.Epoch <= mark.epoch+1 {
		if mark.running != nil {
			return max(mark.upTo, mark.running.HighestSent())
		}
		return mark.upTo
	}

	neverRun := e.Epoch == 1 && m.firstNew != 0 && e.EmitterIndex >= m.firstNew
	if neverRun {
		return 0
	}
	return e.CutSeq
}

// SentUpTo returns a sequence number above which no batch of the emitter has been sent, by any node. This node must own the
// emitter. The number can still rise if running is true. It is safe for concurrent use.
func (r *Runners) SentUpTo(e *fsm.EmitterInfo) (seq uint64, running bool) {
	running = r.controls.has(e.EmitterRef)
	return r.sent.upTo(e), running
}

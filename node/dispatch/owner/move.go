package owner

import (
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/spec"
)

// moveView hides from a queue's Run the events that a move task holds. The task's start and end each begin a new epoch, so a
// Run has one view for all of its life. A nil view hides nothing.
type moveView struct {
	machine *fsm.Machine
	queue   fsm.EmitterInfo
	last    uint64 // of the task's range
}

func moveViewOf(m *fsm.Machine, queue fsm.EmitterInfo) *moveView {
	j, ok := m.JobOf(queue.EmitterRef)
	if !ok || !j.Move {
		return nil
	}
	return &moveView{machine: m, queue: queue, last: j.Last}
}

func (v *moveView) hides(seq uint64) bool {
	return v != nil && v.machine.HeldForMove(v.queue.EmitterRef, seq)
}

// applyTo adapts a Run's configuration to a move in progress. Hidden events count as resolved, so that the Run does not
// wait for its reader to bring them. An ordered queue begins no lease at all, because the leased event could overtake a
// hidden one.
func (v *moveView) applyTo(cfg *emit.Config, deps *emit.Deps) {
	if v == nil {
		return
	}
	cfg.Paused = cfg.Paused || cfg.Order != spec.OrderNone
	resolved := cfg.Resolved
	cfg.Resolved = func(first, last uint64) bool { return (first == last && v.hides(first)) || resolved(first, last) }
	deps.Queue = queueDuringMove{deps.Queue, v}
}

type queueDuringMove struct {
	emit.QueueDeps
	view *moveView
}

func (q queueDuringMove) PendingAfter(seq uint64) bool {
	return q.QueueDeps.PendingAfter(max(seq, q.view.last))
}

package pending

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/loop"
)

// ErrNoVerdicts means that a request needs verdicts that can't come without an operator, so repeating it does not help.
//
// Errors lose their type between nodes, so an owner reports this one as the field NoVerdicts of its response, and only if the
// request has discarded nothing. The node that asked turns the field back into the error.
var ErrNoVerdicts = errors.New("the emitter is paused, and its filter or transform has failed for so many events that it evaluates " +
	"no later ones; correct the spec and resume it, or purge it without a selection")

// awaitVerdicts waits until the events of closed batches have their verdicts, up to seq. It fails with ErrNoVerdicts if
// they can't come without an operator.
func (s *Service) awaitVerdicts(ctx context.Context, ref delivery.EmitterRef, seq uint64) error {
	for first := true; ; first = false {
		changed := s.deps.Machine.Changed()
		e, _ := s.deps.Machine.Emitter(ref)
		if e.DecidedSeq >= min(seq, e.CutSeq) {
			return nil
		}
		if s.verdictsStalled(ctx, &e) {
			return ErrNoVerdicts
		}

		// Compile only once, because every commit wakes this loop.
		if first {
			if err := checkDecidable(s.deps.Machine.UndecidedOf(ref)); err != nil {
				return err
			}
		}

		if !loop.SleepOrWake(ctx, time.Second, changed) {
			return fmt.Errorf("wait until the emitter's filter has reached the event: %w", ctx.Err())
		}
	}
}

// verdictsStalled reports whether the verdicts after e.DecidedSeq wait for poison that the emitter will not make while it is
// paused. If in doubt, it returns false.
func (s *Service) verdictsStalled(ctx context.Context, e *fsm.EmitterInfo) bool {
	awaitsPoison := func() bool { return s.deps.Machine.UndecidedOf(e.EmitterRef).AwaitsPoison }
	if !e.Paused || !awaitsPoison() || s.mayMakePoison(ctx, e) {
		return false
	}

	// The emitter's last outcomes, or a resume, may not be applied here yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return false
	}
	latest, _ := s.deps.Machine.Emitter(e.EmitterRef)
	unchanged := latest.PausedAt == e.PausedAt && latest.Epoch == e.Epoch && latest.DecidedSeq == e.DecidedSeq
	return unchanged && awaitsPoison()
}

// mayMakePoison reports whether a paused emitter may still turn failed events into poison. It does so until its Run has
// ended. A queue keeps its Run, which reads on until it has enough messages ready for its workers.
func (s *Service) mayMakePoison(ctx context.Context, e *fsm.EmitterInfo) bool {
	if e.Spec.Queue == nil {
		_, running := s.deps.SentUpTo(e)
		return running
	}

	// A move task waits for the end of the pause, and keeps its events from the Run meanwhile.
	if task, ok := s.deps.Machine.JobOf(e.EmitterRef); ok && task.Move && task.Last >= e.DecidedSeq {
		return false
	}

	control := s.deps.Control(e.EmitterRef)
	if control == nil || s.deps.Outdated(e) {
		return true
	}
	saturated, err := control.Saturated(ctx)
	return err != nil || !saturated
}

// checkDecidable fails if the events will get no verdicts on this node, because their expressions need a later release.
func checkDecidable(next fsm.Undecided) error {
	if _, err := expr.Compile(next.Selection); err != nil {
		return expr.Unsupported("filter", err)
	}
	if err := expr.NewTransform(next.Transform).Compile(); err != nil {
		return fmt.Errorf("the transform %w: %w", expr.ErrUnsupported, err)
	}
	return nil
}

package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
)

const sendMethod peer.Method[ID, emit.ReplayStatus] = "delayed.send"

// Send ends the delay of an event's batch, and waits for its first attempt; see emit.Control.SendNow.
func (s *Service) Send(ctx context.Context, e *fsm.EmitterInfo, seq uint64) emit.ReplayStatus {
	if e.Paused {
		return emit.ReplayStatus{State: emit.ReplayForbidden, Detail: e.NotSent()}
	}

	status, err := askOwner(ctx, s, e, sendMethod, ID{Ref: e.EmitterRef, Seq: seq})
	if err == nil {
		return status
	}

	call, wasCalled := errors.AsType[*peer.CallError](err)
	if errors.Is(err, ErrNoOwner) || (wasCalled && !call.Started) {
		return notSent(err)
	}
	return emit.ReplayStatus{State: emit.ReplayUnknown, Detail: "no result in time; look up the event with penstock explain"}
}

func notSent(err error) emit.ReplayStatus {
	return emit.ReplayStatus{State: emit.ReplayNotSent, Detail: err.Error()}
}

func (s *Service) sendHere(ctx context.Context, id ID) (emit.ReplayStatus, error) {
	// Leave time for the response to travel back.
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx)*9/10)
	defer cancel()

	control, err := s.currentControl(ctx, id.Ref)
	if err != nil {
		return notSent(err), nil
	}

	// Keep later cancellations away from the batch, and let those that are under way finish.
	batch := s.batchOf(id)
	underWay := s.early.begin(batch, s.logKnowsAttempt)
	delayEnded := false
	defer func() { s.early.end(batch, delayEnded) }()

	for _, done := range underWay {
		select {
		case <-done:
		case <-ctx.Done():
			return notSent(fmt.Errorf("wait for a cancellation: %w", ctx.Err())), nil
		}
	}

	e, err := s.owned(ctx, id.Ref)
	if err != nil {
		return notSent(err), nil
	}
	if s.deps.Machine.Resolved(id.Ref, id.Seq) {
		return emit.ReplayStatus{State: emit.ReplayResolved}, nil
	}
	if err := s.checkTransform(ctx, e, id.Seq); err != nil {
		return notSent(err), nil
	}

	status, delayEnded := control.SendNow(ctx, id.Seq)
	return status, nil
}

// checkTransform fails if the emitter's transform fails for a pending event. The emitter itself checks only events that
// are due, so a queue would otherwise offer a message that no worker can receive.
func (s *Service) checkTransform(ctx context.Context, e *fsm.EmitterInfo, seq uint64) error {
	transformer := emit.NewTransformer(&e.Spec, s.deps.Sinks.For(e.EmitterRef, e.Epoch).Expressions())
	if transformer == nil {
		return nil
	}

	var failure error
	_, err := s.visitPending(ctx, e, seq, seq, func(d *emit.Delivery) bool {
		_, failure = transformer.Apply(ctx, d.Event)
		return false
	})
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	if failure != nil {
		return fmt.Errorf("the transform failed: %w", failure)
	}
	return nil
}

// logKnowsAttempt reports whether the state machine would by itself reject the cancellation of a batch, because the batch
// has had an attempt or is no longer pending.
func (s *Service) logKnowsAttempt(first ID) bool {
	_, tried := s.deps.Machine.Retry(first.Ref, first.Seq)
	batch, known := s.deps.Machine.BatchOf(first.Ref, first.Seq)
	return tried || !known || s.deps.Machine.AllResolved(first.Ref, batch.First, batch.Last)
}

// batchOf returns the id of the first event in an event's batch.
func (s *Service) batchOf(id ID) ID {
	if batch, closed := s.deps.Machine.BatchOf(id.Ref, id.Seq); closed {
		id.Seq = batch.First
	}
	return id
}

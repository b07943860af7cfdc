package pending

import (
	"context"
	"errors"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/loop"
)

const (
	// maxSettleWait limits how long a purge waits for running attempts.
	maxSettleWait = 5 * time.Second
	// holdTime is how long an emitter starts no attempt after that wait, which leaves time to commit the purge.
	holdTime = 2 * time.Second
)

// Settle prepares a purge of everything up to last. The owner starts no more attempts, and waits for the running ones, so that
// the events that arrive count as delivered. It returns the number of pending events whose attempts have outlasted that wait.
// ctx must have a deadline.
func (s *Service) Settle(ctx context.Context, e *fsm.EmitterInfo, last uint64) (inFlight uint64, err error) {
	result, err := askOwner(ctx, s, e, purgeMethod, purgeRequest{Bulk: Bulk{Ref: e.EmitterRef, Last: last}, Settle: true})
	return result.InFlight, err
}

func (s *Service) settleHere(ctx context.Context, q Bulk) (PurgeResult, error) {
	// Leave time for the response to travel back.
	stopAt := time.Now().Add(min(maxSettleWait, peer.TimeLeft(ctx)*9/10))

	for {
		left, err := s.hold(ctx, q)
		if err != nil {
			return PurgeResult{}, err
		}

		settled := len(left.Sending) == 0 && !left.Uncommitted
		if settled || !time.Now().Before(stopAt) || !loop.Sleep(ctx, stopPoll) {
			return PurgeResult{InFlight: s.pendingIn(q, left.Sending)}, nil
		}
	}
}

// hold is emit.Control.Hold for whichever Run the emitter has now. Without one, no attempt is running.
func (s *Service) hold(ctx context.Context, q Bulk) (emit.Unsettled, error) {
	control := s.deps.Control(q.Ref)
	if control == nil {
		return emit.Unsettled{}, nil
	}

	left, err := control.Hold(ctx, holdTime)
	if errors.Is(err, emit.ErrStopping) {
		return emit.Unsettled{}, nil
	}
	return left, err
}

// pendingIn counts the pending events in the batches that a purge takes. It keeps a batch that reaches beyond its last event.
func (s *Service) pendingIn(q Bulk, batches []emit.ContiguousRange) (n uint64) {
	for _, batch := range batches {
		if batch.Last > q.Last {
			continue
		}
		for seq := batch.First; seq <= batch.Last; seq++ {
			if !s.deps.Machine.Resolved(q.Ref, seq) {
				n++
			}
		}
	}
	return n
}

package pending

import (
	"context"
	"time"

	"penstock/fsm"
	"penstock/internal/loop"
)

const (
	// readPatience is how long a list waits for owners to read the latest events. One that keeps up needs milliseconds.
	readPatience     = 500 * time.Millisecond
	readPollInterval = 25 * time.Millisecond
)

// AwaitReads gives the emitters' owners a moment to read all pending events, and returns the names of those that haven't. A list
// lacks their unread events, because only reading an event shows when it is due. An owner stops reading while due events pile up.
func (s *Service) AwaitReads(ctx context.Context, emitters []fsm.EmitterInfo) (behind []string) {
	giveUpAt := time.Now().Add(readPatience)

	for i := range emitters {
		e := &emitters[i]
		for s.hasUnread(ctx, e) {
			if time.Now().After(giveUpAt) || !loop.Sleep(ctx, readPollInterval) {
				behind = append(behind, e.Emitter)
				break
			}
		}
	}
	return behind
}

func (s *Service) hasUnread(ctx context.Context, e *fsm.EmitterInfo) bool {
	if e.Pending == 0 || !e.Spec.MayHaveDelayed() || e.Owner == "" {
		return false
	}

	// The list fails by itself if the owner doesn't respond.
	waiting, err := s.Inspect(ctx, e.Owner, e.EmitterRef, e.DecidedSeq, 0)
	if err != nil || waiting.NextToRead == 0 || waiting.NextToRead > e.DecidedSeq {
		return false
	}

	_, unread := s.deps.Machine.PendingRange(e.EmitterRef, waiting.NextToRead, e.DecidedSeq)
	return unread
}

package ingest

import (
	"context"

	"penstock/event"
	"penstock/fsm"
	"penstock/node/ingest/intake"
)

// After a restore, the state machine counts a request's events to see whether it continues its offset (fsm/offsetguard.go). That
// fails for a producer whose offset also counts other things, such as blank lines. Such a producer can say where its request
// begins. The node passes that on in a request without events, which the state machine compares with the stored offset.

// Progress is what a producer's request says about its input. The zero value says nothing.
type Progress struct {
	// Offset is committed with the events.
	Offset *event.Offset
	// Previous, if set, is the offset at which the request's part of the input begins.
	Previous *event.SourceOffset
}

// offsetToCommit returns the offset that may travel with the events. That is nil if the request begins after a guarded offset,
// because the number of its events could still make it look like a continuation.
func (s *Service) offsetToCommit(ctx context.Context, ch fsm.ChannelInfo, p Progress) (*event.Offset, error) {
	if p.Offset == nil || p.Previous == nil || !s.isGuarded(ch.Name, p.Offset) {
		return p.Offset, nil
	}

	// This node may not have applied the producer's last request yet.
	if err := s.catchUp(ctx); err != nil {
		return nil, err
	}
	if !s.isGuarded(ch.Name, p.Offset) {
		return p.Offset, nil
	}

	stored, _ := s.deps.Machine.Offset(ch.Name, p.Offset.Source, p.Offset.Partition)
	leavesGap := p.Previous.IsAheadOf(stored)

	begin := *p.Offset
	begin.SourceOffset = stored
	if leavesGap {
		begin.SourceOffset = *p.Previous
	}
	if _, err := s.commit(ctx, ch, submission{in: plainRequest, offset: &begin, policy: intake.FollowSpec}); err != nil {
		return nil, err
	}

	if leavesGap {
		return nil, nil
	}
	return p.Offset, nil
}

func (s *Service) isGuarded(channel string, o *event.Offset) bool {
	return s.deps.Machine.OffsetGuarded(channel, o.Source, o.Partition)
}

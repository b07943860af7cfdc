package ingest

import (
	"context"
	"slices"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/storage/retention"
)

// errRestoring rejects new events while a restore holds their channel.
var errRestoring = reject(Restoring, "the channel is being restored from a backup, and takes new events once `penstock channel restore` has finished")

// heldByRestore reports whether new events must wait. The state machine would reject them too, but only once they have
// taken space in the log.
func (s *Service) heldByRestore(ctx context.Context, ch fsm.ChannelInfo) bool {
	if !ch.Restore.Holds {
		return false
	}
	if ch.Restore.Placeholder {
		return true // The events were parsed without the channel's real spec.
	}

	// Catch up first, so that no node rejects events after the restore has reported its end.
	latest, err := s.latestChannel(ctx, ch.Name)
	return err != nil || latest.Restore.Holds
}

// Restore commits the next copies of a channel's restore, each of which is addressed to some emitters. It does not check
// them against the spec, because they were accepted before. A step that is not the next one is ignored, because it is a
// retry, so the caller must read the progress afterwards.
func (s *Service) Restore(ctx context.Context, ch fsm.ChannelInfo, step command.RestoreRequest, copies []event.Event) error {
	for i := range copies {
		for _, to := range copies[i].Addressees().Names() {
			takesCopies := func(e spec.Emitter) bool { return e.Name == to && !e.Draining }
			if !slices.ContainsFunc(ch.Spec.Emitters, takesCopies) {
				return reject(NoChannel, "the emitter %s/%.128s is draining or removed, so it takes no restored deliveries", ch.Name, to)
			}
		}
	}

	cmd, err := s.encode(step.Append(nil), ch, nil, new(Conflicts).prepare(s.deps.Machine, ch, copies, copies, nil))
	if err != nil {
		return err
	}

	// The limit on an emitter's backlog does not apply, or one destination that is down could keep the channel closed.
	bytes := int64(len(cmd))
	if err := s.reserveCapacity(ch, retention.Demand{Bytes: bytes}, ignoreBacklog); err != nil {
		return err
	}
	defer s.releaseCapacity(ch, bytes)

	result, err := command.CommitEncoded[command.RequestResult](ctx, s.deps.Cluster, cmd)
	if err != nil {
		return &Error{NoResult, err}
	}
	if result.Status == command.VersionMismatch {
		return nil
	}
	if result.Status != command.OK {
		return s.rejection(ch.Name, result.Status)
	}

	s.events.count(len(copies), &result, nil)
	return nil
}

package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/storage/logread"
)

// neverDue is the due time of a candidate that is poison, or is about to become poison. Only a replay could send it.
const neverDue = math.MaxInt64

// candidateOf returns the candidate for a pending or poison event. It reports false for poison at feature level 1.
func (s *Service) candidateOf(ctx context.Context, e *fsm.EmitterInfo, times timetable, d *emit.Delivery, invalid bool) (candidate, bool) {
	c := candidate{seq: d.Seq, copyOf: d.Event.ReplayOf()}
	if !invalid && !s.deps.Machine.Resolved(e.EmitterRef, d.Seq) {
		var ok bool
		if c.due, ok = times.dueOf(ctx, d); ok {
			return c, true
		}
	}

	c.due = neverDue
	return c, s.deps.Machine.RemembersDiscards()
}

// commandFor returns the command that cancels the candidates at the cluster's feature level.
func (s *Service) commandFor(ctx context.Context, cancel command.Cancel, candidates []candidate) (command.Command, error) {
	if !s.deps.Machine.RemembersDiscards() {
		return cancel, nil
	}

	w := command.Withdraw{Cancel: cancel}
	var hint logread.Cursor
	for _, c := range candidates {
		// The original is a copy too if it became poison and was replayed again.
		for original := c.copyOf; original != 0; {
			w.Originals = append(w.Originals, command.Original{Copy: c.seq, Seq: original})

			var err error
			if original, err = s.originalOf(ctx, cancel.ChannelIndex, original, &hint); err != nil {
				return nil, err
			}
		}
	}
	return w, nil
}

// originalOf returns the earlier event from which a replay has made this one. It returns 0 if there is none, or if the log no
// longer has this one, which then goes for the earlier one too.
func (s *Service) originalOf(ctx context.Context, channelIndex, seq uint64, hint *logread.Cursor) (original uint64, _ error) {
	machine := s.deps.Machine
	if seq < machine.SeqFrom(channelIndex, machine.HorizonOf(channelIndex)) {
		return 0, nil
	}

	applied, _ := machine.Applied()
	err := s.deps.Reader.Numbered(ctx, channelIndex, seq, applied, hint, func(n logread.Numbered) bool {
		if e, err := n.Event(); err == nil && n.Seq == seq && e.ReplayOf() < seq {
			original = e.ReplayOf()
		}
		return false
	})
	if err != nil && !errors.As(err, new(*logread.GoneError)) && !errors.As(err, new(*logread.LostError)) {
		return 0, fmt.Errorf("read event %d of the channel, which a replay has copied: %w", seq, err)
	}
	return original, nil
}

// rememberCancellation records a producer's cancellation that has found nothing, if the emitter may have filtered its event.
func (s *Service) rememberCancellation(ctx context.Context, e *fsm.EmitterInfo, dedupKey [16]byte) error {
	// The event may have got its verdict during the request.
	latest, _ := s.deps.Machine.Emitter(e.EmitterRef)
	if latest.Filtered == 0 || !s.deps.Machine.RemembersDiscards() {
		return nil
	}

	w := command.Withdraw{Cancel: command.Cancel{
		EmitterRef:       e.EmitterRef,
		SpecVersion:      latest.ChannelVersion,
		CalendarRevision: latest.Calendar.Revision,
		DedupKey:         dedupKey,
	}}
	committed, err := command.Commit[command.LettersResult](peer.WithGrant(ctx, nil), s.deps.Cluster, w)
	if err != nil || committed.Status != command.OK {
		return fmt.Errorf("remember the cancellation: %w", cmp.Or(err, errSpecChanged))
	}
	return nil
}

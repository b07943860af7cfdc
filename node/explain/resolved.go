package explain

import (
	"context"
	"encoding/hex"
	"slices"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// resolved is a finished delivery whose outcome must be looked up in the log.
type resolved struct {
	emitter  fsm.EmitterInfo
	response *apitype.Delivery
	// epoch is the highest epoch seen so far in the scan. The state machine rejected outcomes with a lower one.
	epoch  uint64
	done   bool
	leased bool // the last failure of the timeline is a lease whose end is not known yet
	// fromStart means that the scan sees all outcomes. The first ones of a carried event may be deleted.
	fromStart bool
	stateOnly bool // the response needs no batch id, which takes more reads
}

// explainResolved scans the log for outcomes, because the state machine only counts resolved deliveries.
func (s *Service) explainResolved(ctx context.Context, f found, open []*resolved) {
	applied, _ := s.machine.Applied()
	first, err := s.reader.First()
	if err != nil {
		return
	}

	for _, r := range open {
		r.fromStart = f.pos.Index >= first
	}

	left := len(open)
	for index := max(f.pos.Index, first); index <= applied && left > 0; index++ {
		e, err := s.reader.Step(ctx, index)
		if err != nil {
			if ctx.Err() != nil {
				outOfTime(open)
			}
			return
		}
		for _, c := range e.Commands {
			left -= s.outcomesIn(ctx, decodeResolving(c), e.Stamp, f.seq, open)
		}
	}
}

// outOfTime resets the deliveries that the scan has not finished. A dead letter that it has seen may have been replayed
// later.
func outOfTime(open []*resolved) {
	for _, r := range open {
		if !r.done {
			r.response.State = stateResolved
			r.response.Next = "nothing: it is resolved; its outcome was not found within the deadline"
		}
	}
}

// note adds an outcome to the delivery's timeline. stamp is that of the outcome's entry. The log has only the last of
// the attempts that one outcome counts, and no response.
func (r *resolved) note(o command.Outcome, stamp int64) {
	wasLeased := r.leased
	r.noteLease(o)
	d := r.response
	if o.Kind == delivery.Dead || o.Kind == delivery.Poison {
		d.DeadLetteredAt = r.emitter.Calendar.Timestamp(stamp)
	}

	succeeded := o.Kind == delivery.Delivered || o.Kind == delivery.Replayed
	if succeeded && (o.Attempts > 0 || wasLeased) {
		addAttempt(d, apitype.Attempt{
			At:     r.emitter.Calendar.Time(o.At),
			Result: apitype.AttemptDelivered,
			Status: int(o.Status),
			Replay: o.Kind == delivery.Replayed,
		})
		return
	}
	if o.Attempts == 0 || o.Class == delivery.ClassNone {
		return
	}

	if r.fromStart && d.FirstFailure == "" {
		d.FirstFailure = r.emitter.Calendar.Timestamp(o.At)
	}
	addAttempt(d, loggedAttempt(&r.emitter, o.At, o.Class, int(o.Status), o.Reason))
}

var resolving = []command.Kind{
	command.KindOutcomes, command.KindAssign, command.KindVerdicts, command.KindPurge, command.KindJobMove, command.KindCancel,
	command.KindWithdraw, command.KindPurgeEvents,
}

// decodeResolving decodes a command that can resolve deliveries. It returns nil for any other command, and for a malformed
// one.
func decodeResolving(c []byte) command.Command {
	if kind, _, err := command.Split(c); err != nil || !slices.Contains(resolving, kind) {
		return nil
	}
	decoded, err := command.Decode(c)
	if err != nil {
		return nil
	}

	switch cmd := decoded.(type) {
	case command.Withdraw:
		return cmd.Cancel
	case command.PurgeEvents:
		return cmd.Purge()
	}
	return decoded
}

// outcomesIn applies one command to the deliveries, and returns how many of them it finished.
func (s *Service) outcomesIn(ctx context.Context, decoded command.Command, stamp int64, seq uint64, open []*resolved) (finished int) {
	for _, r := range open {
		switch cmd := decoded.(type) {
		case command.Assign:
			r.assigned(cmd)
		case command.Verdicts:
			if !r.done && r.filteredBy(cmd, seq) {
				r.done = true
				r.response.State = "filtered"
				r.response.Next = nextNotSelected
				finished++
			}
		case command.Purge:
			if !r.done && r.notePurge(cmd, seq) {
				r.done = true
				finished++
			}
		case command.Cancel:
			// Keep scanning, because the command may have come too late.
			if _, named := slices.BinarySearch(cmd.Seqs, seq); named && !r.done && cmd.EmitterRef == r.emitter.EmitterRef {
				r.noteCancel()
			}
		case command.JobMove:
			// Keep scanning, because the command may have been rejected.
			if !r.done && cmd.EmitterRef == r.emitter.EmitterRef && slices.Contains(cmd.Seqs, seq) {
				r.response.State = "delivered"
				r.response.Next = "nothing: the move task " + hex.EncodeToString(cmd.ID[:]) + " has moved it to another queue"
			}
		case command.Outcomes:
			for _, o := range r.outcomes(cmd, seq) {
				r.note(o, stamp)
				if r.done = s.explainOutcome(ctx, o, seq, r); r.done {
					finished++
					break
				}
			}
		}
	}
	return finished
}

// notePurge marks a resolved delivery as purged if the command covers it. It reports whether that is certain. A purge with
// a selection may have come after a resume, and one without may have kept its last batch, so a later outcome can correct it.
func (r *resolved) notePurge(cmd command.Purge, seq uint64) (certain bool) {
	covered := seq <= cmd.Last
	if cmd.Selected != nil {
		_, covered = slices.BinarySearch(cmd.Selected.Seqs, seq)
	}
	if !covered || cmd.EmitterRef != r.emitter.EmitterRef || r.response.State != stateResolved {
		return false
	}

	r.response.State = "discarded"
	r.response.Next = "nothing: the emitter was purged"
	if cmd.Selected != nil {
		r.response.Next = "nothing: it was purged"
	}
	return cmd.Selected == nil && r.emitter.Spec.Batch.Events == 1
}

// noteCancel marks a resolved delivery as cancelled. It assumes that the cancellation took effect, unless the delivery has
// had an outcome.
func (r *resolved) noteCancel() {
	if d := r.response; d.State == stateResolved && d.Attempts == 0 {
		d.State = "discarded"
		d.Next = "nothing: it was cancelled before it was due"
	}
}

// assigned raises the epoch. It is above IfEpoch whether the command was applied or rejected as stale.
func (r *resolved) assigned(cmd command.Assign) {
	for _, item := range cmd.Items {
		if item.ChannelIndex == r.emitter.ChannelIndex && item.EmitterIndex == r.emitter.EmitterIndex {
			r.epoch = max(r.epoch, item.IfEpoch+1)
		}
	}
}

func (r *resolved) filteredBy(cmd command.Verdicts, seq uint64) bool {
	return slices.ContainsFunc(cmd.Items, func(v command.VerdictRange) bool {
		return v.EmitterRef == r.emitter.EmitterRef && v.Epoch >= r.epoch && v.First <= seq && seq <= v.Last && !slices.Contains(v.Selected, seq)
	})
}

func (r *resolved) outcomes(cmd command.Outcomes, seq uint64) (all []command.Outcome) {
	em := r.emitter
	sameEmitter := cmd.ChannelIndex == em.ChannelIndex && cmd.EmitterIndex == em.EmitterIndex
	if r.done || !sameEmitter || cmd.Epoch > em.Epoch || cmd.Epoch < r.epoch {
		return nil
	}

	r.epoch = cmd.Epoch
	for _, o := range cmd.Outcomes {
		if o.First <= seq && seq <= o.Last {
			all = append(all, o)
		}
	}
	return all
}

// explainOutcome applies one outcome. final is false after a failed attempt or a dead letter, because more
// outcomes may follow.
func (s *Service) explainOutcome(ctx context.Context, o command.Outcome, seq uint64, r *resolved) (final bool) {
	em, d := r.emitter, r.response
	d.Attempts += o.Attempts
	switch o.Kind {
	case delivery.Delivered, delivery.Replayed:
		d.State = "delivered"
		d.Next = "nothing: it is delivered"
		final = true

		// The reason says where the event went: to a worker, or by a replay to a queue or another emitter.
		if o.Reason != "" {
			d.Next += " " + o.Reason
		}
	case delivery.Filtered:
		d.State = "filtered"
		d.Next = nextFiltered
		if o.Reason != "" {
			d.Next = "nothing: " + o.Reason
		}
		return true
	case delivery.Expired:
		// The range may include events that were cancelled or became dead letters before the rest of their batch expired.
		if d.State == "discarded" {
			return false
		}
		d.State = "discarded"
		d.Next = "nothing: it expired, because it was not delivered within expire_after"
		final = true
	case delivery.Moved:
		d.State = "delivered"
		d.Next = "nothing: it reached its receive limit, so it was moved " + o.Reason
		final = true
	case delivery.Lost:
		d.State = "lost"
		d.Next = "nothing: an at-most-once channel makes only one attempt"
		d.Reason = o.Reason
		final = true
	case delivery.Dead, delivery.Poison:
		d.State = "discarded"
		d.Next = "nothing: the dead letter was discarded"
		d.Reason = o.Reason
	default:
		return false
	}
	if r.stateOnly {
		return final
	}

	// An outcome may cover only part of a batch. Use its range only if the batch is forgotten.
	run, ok := s.machine.BatchOf(em.EmitterRef, seq)
	if !ok && em.Filtered > 0 && em.Spec.Batch.Events > 1 {
		return final // the ends of the batch may have been filtered
	}
	if !ok {
		run = fsm.Batch{First: o.First, Last: o.Last}
	}
	d.BatchID, _ = s.batchID(ctx, em, run.First, run.Last)
	return final
}

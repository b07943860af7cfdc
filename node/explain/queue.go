package explain

import (
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// locateMessage finds the event with an SQS message id, and those of its copies that the dedup table still has.
func (s *Service) locateMessage(ctx context.Context, id string) (out []found) {
	at, ok := s.machine.PositionOfMessage(id)
	if applied, _ := s.machine.Applied(); !ok || at.Index > applied {
		return nil
	}

	for _, ch := range s.machine.Channels() {
		f := found{channel: ch, pos: at}
		if !ch.Spec.HasQueue() || f.read(s.reader) != nil || !f.readable {
			continue
		}

		var err error
		if f.seq, err = s.seqOf(ctx, f); err != nil {
			return nil
		}

		sameID, _, _ := s.remembered(wantedOf(Query{ID: f.event.ID, Source: f.event.Source}))
		return append([]found{f}, slices.DeleteFunc(sameID, func(other found) bool {
			original, _ := other.event.Extension(event.ExtensionMessageID)
			return original != id
		})...)
	}
	return nil
}

// explainQueued describes a pending event of a queue. The owner's lease lasts longer by the time of its commit.
func (s *Service) explainQueued(em fsm.EmitterInfo, r fsm.RetryInfo, d *apitype.Delivery) {
	q := em.Spec.Queue
	maxReceives := em.Spec.Retry.MaxAttempts
	now := s.now()
	leaseEnds := time.Unix(0, r.LastFailed+r.RetryAfter)

	switch {
	case r.Class == delivery.ClassLease && leaseEnds.After(now):
		d.NextAttempt = em.Calendar.Timestamp(leaseEnds.UnixNano())
		d.Next = fmt.Sprintf("it is leased until %s, in receive %d (%s)", em.Calendar.Convert(leaseEnds).Format(time.RFC3339), r.Attempts, r.Reason)
	case r.Cause.InSpec():
		d.Next = "the queue can't offer it under the present spec, so its key stays parked until you correct the spec or discard the event"
		return
	case d.DeadLetterID != "":
		d.Next = "it has reached its receive limit, so its key stays parked until you act; to replay it, run penstock dlq replay --id " + d.DeadLetterID
		return
	case r.Class == delivery.ClassLease && maxReceives > 0 && int(r.Attempts-r.Excused) >= maxReceives:
		d.Next = "it has reached its receive limit, so " + em.Owner + " takes it out of the queue"
		return
	case em.Paused:
		d.Next = em.WhyPaused()
	default:
		d.Next = "it waits for a worker of the queue " + q.Name
	}

	if maxReceives > 0 && em.Semantics != spec.AtMostOnce {
		d.Next += "; gives up after " + humanize.Count(maxReceives, "receive")
		if r.Excused > 0 {
			d.Next += fmt.Sprintf(", not counting %d behind an earlier event of its key", r.Excused)
		}
	}
}

// noteLease completes the latest receive of the timeline with the outcome that follows it.
func (r *resolved) noteLease(o command.Outcome) {
	d := r.response
	wasLeased := r.leased
	r.leased = o.Kind == delivery.Failed && o.Class == delivery.ClassLease

	switch last := len(d.RecentAttempts) - 1; {
	case !wasLeased || last < 0:
	case o.Kind == delivery.Delivered:
		// The event was acknowledged, so that receive was not a failure.
		d.RecentAttempts = d.RecentAttempts[:last]
		if last == 0 {
			d.FirstFailure = ""
		}
	case r.leased && o.Attempts == 0:
		d.RecentAttempts[last].Error = o.Reason
	default:
		d.RecentAttempts[last].Error = delivery.LeaseEnded(d.RecentAttempts[last].Error)
	}
}

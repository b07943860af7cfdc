package explain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/dispatch/pending"
	"penstock/node/storage/logread"
)

// deliveriesInState describes the event's deliveries to those of the emitters that are in its channel, as far as the
// replicated state knows them.
func (s *Service) deliveriesInState(ctx context.Context, f found, emitters []fsm.EmitterInfo) []apitype.Delivery {
	out := []apitype.Delivery{}
	for _, em := range emitters {
		if em.ChannelIndex == f.channel.Index {
			out = append(out, apitype.Delivery{Emitter: em.Emitter, Owner: em.Owner, Epoch: em.Epoch})
			s.explainDelivery(ctx, f, em, &out[len(out)-1])
		}
	}
	return out
}

func (s *Service) explainDeliveries(ctx context.Context, q Query, f found) []apitype.Delivery {
	out := s.deliveriesInState(ctx, f, s.machine.Emitters())

	var open []*resolved
	for i := range out {
		if em, ok := s.machine.EmitterNamed(f.channel.Index, out[i].Emitter); ok && out[i].State == stateResolved {
			open = append(open, &resolved{emitter: em, response: &out[i]})
		}
	}

	unlimited := ctx
	if q.Scan > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, q.Scan)
		defer cancel()
	}
	s.explainResolved(ctx, f, open)

	// Discarding a stuck batch and the progress of a job leave no outcome in the log, so check how the dead letter was
	// closed.
	for _, r := range open {
		switch closed := s.machine.FindLetter(s.machine.DeadLetterID(r.emitter.EmitterRef, f.pos)).Result; {
		case r.response.Next == nextNotSelected:
			r.response.Next = whyNotSelected(unlimited, f, r.emitter, q.MayConsume(f.channel.Name))
		case closed == delivery.Discarded && r.response.State == stateResolved:
			r.response.State = "discarded"
			r.response.Next = "nothing: it was discarded"
		case closed == delivery.Filtered:
			r.response.State = "filtered"
			r.response.Next = nextFiltered
		case closed == delivery.Replayed && r.response.State == "discarded" && r.emitter.Spec.Queue != nil:
			r.response.State = "delivered"
			r.response.Next = "nothing: a replay job passed it on; a queue gets a copy, which has a state of its own"
		case closed == delivery.Replayed && r.response.State == "discarded" && r.emitter.Spec.Delays():
			r.response.State = "delivered"
			r.response.Next = "nothing: a replay job passed it on; if it was not due, a copy waits for its time, and has a state of its own"
		case closed == delivery.Replayed && r.response.State == "discarded":
			r.response.State = "delivered"
			r.response.Next = "nothing: a replay job delivered it"
		case closed == delivery.Replayed && r.response.State == stateResolved && r.emitter.Spec.Delays():
			r.response.State = "delivered"
			r.response.Next = "nothing: a replay passed it on (as a delayed copy, if it was not due)"
		case closed == delivery.Replayed && r.response.State == stateResolved:
			r.response.State = "delivered"
			r.response.Next = "nothing: a replay delivered it"
		}
	}
	return out
}

const nextFiltered = "nothing: it was poison, and a replay found that the emitter does not select it"

// stateResolved is the state of a finished delivery whose outcome has not been found.
const stateResolved = "resolved"

func (s *Service) explainDelivery(ctx context.Context, f found, em fsm.EmitterInfo, d *apitype.Delivery) {
	switch {
	case f.seq <= em.StartSeq:
		d.State = "not-started"
		d.Next = "nothing: the emitter started after this event"
	case s.explainDead(f, em, d):
	case !s.machine.Resolved(em.EmitterRef, f.seq):
		s.explainPending(ctx, f, em, d)
		if em.Spec.ExpireAfter > 0 {
			d.Next = fmt.Sprintf("it expires %v after it is due; until then, %s", em.Spec.ExpireAfter, d.Next)
		}
	default:
		d.State = stateResolved
		d.Next = "nothing: it is resolved, and its outcome is no longer in the readable log"
	}
}

// explainDead describes the delivery if it is an open dead letter, and reports whether it is.
func (s *Service) explainDead(f found, em fsm.EmitterInfo, d *apitype.Delivery) bool {
	l, ok := s.machine.DeadLetterOf(em.EmitterRef, f.seq)
	if !ok {
		return false
	}

	d.State = l.State
	d.DeadLetterID = l.ID
	d.Attempts = l.Attempts
	d.BatchID = l.BatchID
	d.Reason = l.Reason
	if l.Attempts > 0 {
		addAttempt(d, loggedAttempt(&em, l.At, l.Class, int(l.Status), l.Reason))
	}
	d.DeadLetteredAt = em.Calendar.Timestamp(l.Stamp)

	keeper := cmp.Or(em.Owner, "the next owner")
	switch {
	case em.Semantics == spec.AtMostOnce:
		d.Next = "it stays until you discard it, because an at-most-once channel does not allow replays"
	case em.Paused:
		d.Next = em.WhyPaused()
	case l.State == fsm.StateDead && l.Rejected:
		d.Next = "the destination rejected it permanently, so it stays a dead letter until you replay or discard it; to replay it, run penstock dlq replay --id " + l.ID
	case l.Exhausted:
		d.Next = "its retries are exhausted after " + humanize.Count(l.Redeliveries, "failed replay") +
			", so it stays a dead letter until you replay or discard it; to replay it, run penstock dlq replay --id " + l.ID
	case l.State == fsm.StateDead:
		d.Next = fmt.Sprintf("%s replays it on schedule (%d of %d done); to replay it now, run penstock dlq replay --id %s", keeper, l.Redeliveries, l.MaxRetries, l.ID)
		if em.Spec.ExpireAfter > 0 {
			d.Next = fmt.Sprintf("unless it has expired (%v after it was due), %s", em.Spec.ExpireAfter, d.Next)
		}
	default:
		d.Next = "it stays poison until you replay or discard it; fix the cause, then run penstock dlq replay --id " + l.ID
	}
	return true
}

func (s *Service) explainPending(ctx context.Context, f found, em fsm.EmitterInfo, d *apitype.Delivery) {
	d.State = "pending"
	run, closed := s.machine.BatchOf(em.EmitterRef, f.seq)
	if !closed {
		d.Next = fmt.Sprintf("its batch is still open: it closes at %d events, at its size limit, or %s after its first event",
			em.Spec.Batch.Events, time.Duration(em.Spec.Batch.Linger))
		return
	}

	var err error
	d.BatchID, err = s.batchID(ctx, em, run.First, run.Last)
	if lost, ok := errors.AsType[*logread.LostError](err); ok {
		d.Next = "nothing: " + lost.Error() + "; the emitter is stuck until you remove it and add it again"
		return
	}

	r, tried := s.machine.Retry(em.EmitterRef, run.First)
	if tried {
		d.Attempts = r.Attempts
		d.FirstFailure = em.Calendar.Timestamp(r.FirstFailed)
	}
	if r.Attempts > 0 {
		addAttempt(d, loggedAttempt(&em, r.LastFailed, r.Class, int(r.Status), r.Reason))
	}
	stuck, isStuck := s.machine.StuckAt(em.EmitterRef, f.seq)
	if isStuck {
		d.DeadLetterID = stuck.ID
		d.StuckEvents = stuck.StuckEvents
		d.Parked = stuck.State == fsm.StateParked
	}

	id := pending.ID{Ref: em.EmitterRef, Seq: f.seq}
	due, isDelayed := s.pending.DueOf(ctx, id)
	barrier := s.barrierBefore(em, f.seq)
	switch {
	case isDelayed:
		explainDelayed(em, id.Text(s.machine), due, d)
	case em.Owner == "":
		d.Next = "it is waiting for the emitter to be assigned to a node"
	case run.Last > em.DecidedSeq && em.Paused && s.machine.UndecidedOf(em.EmitterRef).AwaitsPoison:
		d.Next = pending.ErrNoVerdicts.Error()
	case run.Last > em.DecidedSeq:
		d.Next = em.Owner + " has not applied the filter to its batch yet"
	case barrier != nil:
		d.Next = fmt.Sprintf("it waits until emitter %s has finished the events from before a change of the channel, to keep the order",
			barrier.Awaited)
	case em.Spec.Queue != nil:
		s.explainQueued(em, r, d)
	case em.Paused:
		d.Next = em.WhyPaused()
	case r.Attempted && em.Semantics == spec.AtMostOnce:
		d.Next = fmt.Sprintf("nothing more is sent: %s has begun its only attempt, and will report the result", em.Owner)
	case !tried || r.Attempts == 0:
		d.Next = em.Owner + " will send it when its turn comes"
		if em.Order != spec.OrderNone {
			d.Next += ", after earlier events, because the channel has order: " + string(em.Order)
		}
	case stuck.Exhausted:
		d.Next = "its retries are exhausted, so " + awaitsResend(d)
	default:
		s.explainRetry(f, em, run, r, d)
	}
}

// barrierBefore returns a barrier that holds an event, or nil.
func (s *Service) barrierBefore(em fsm.EmitterInfo, seq uint64) *fsm.Barrier {
	for _, b := range s.machine.Barriers(em.EmitterRef) {
		if seq > b.After {
			return &b
		}
	}
	return nil
}

func explainDelayed(em fsm.EmitterInfo, id string, due int64, d *apitype.Delivery) {
	d.DelayedID = id
	dueAt := em.Calendar.CurrentTime(due)
	d.NextAttempt = dueAt.Format(time.RFC3339Nano)
	d.Next = "it is delayed until " + dueAt.Format(time.RFC3339)
	if em.Paused {
		d.Next += ", and " + em.WhyPaused()
	}
	d.Next += "; to cancel it, run penstock delayed cancel --id " + d.DelayedID + " --reason REASON"
}

// explainRetry computes the next attempt in the same way as the owner. It cannot see delays caused by
// an open breaker or busy slots.
func (s *Service) explainRetry(f found, em fsm.EmitterInfo, run fsm.Batch, r fsm.RetryInfo, d *apitype.Delivery) {
	tried := emit.Tried{
		Attempts:    r.Attempts - r.Excused,
		FirstFailed: time.Unix(0, r.FirstFailed),
		LastFailed:  time.Unix(0, r.LastFailed),
		Class:       r.Class,
		Paused:      time.Duration(r.Paused),
	}

	// Any event of a batch may have a key, so assume that one with several events is bound to a lane.
	hasKey := s.machine.OrderKeyFor(&em, f.seq, event.KeyHashOf(f.event.OrderKey())) != 0
	bound := em.Order == spec.OrderTotal || (em.Order == spec.OrderKey && (hasKey || run.First != run.Last))
	next := emit.Next(em.Spec.Retry, emit.Seed(em.EmitterRef, run.First), tried, bound && em.OnKeyFailure == "park", time.Duration(r.RetryAfter))
	if delivery.RejectedForGood(r.Class, r.Cause) {
		explainRejected(r.Parked && next.Parked, d)
		return
	}
	d.NextAttempt = em.Calendar.Convert(next.At).Format(time.RFC3339Nano)

	ttl := time.Duration(em.Spec.Retry.TTL)
	switch {
	case next.Parked && !r.Parked:
		d.Next = fmt.Sprintf("%s tries again, and parks its key if that fails: %s", em.Owner, next.Spent)
	case next.Parked && r.Cause.InSpec():
		d.Next = "the emitter's spec fails for it or for an event of its batch, so its key stays parked until you correct the spec or discard that event"
	case next.Parked:
		d.Next = fmt.Sprintf("%s keeps retrying at the longest interval: its key is parked (%s), and later events wait", em.Owner, next.Spent)
		if !r.Cause.BeforeSending() {
			d.Next += fmt.Sprintf("; the retries end once the retry budget and dead_letter.max_retries (%d) are used up", em.Spec.DeadLetter.MaxRetries)
		}
	case next.Spent != "":
		d.Next = fmt.Sprintf("%s tries once more, then gives up: %s", em.Owner, next.Spent)
	default:
		d.Next = em.Owner + " tries again"
		if next.Last {
			d.Next += " for the last time"
		}
		if ttl > 0 {
			d.Next += "; gives up after " + em.Calendar.Convert(tried.FirstFailed.Add(ttl+tried.Paused)).Format(time.RFC3339)
		}
		if retry := em.Spec.Retry; retry.MaxAttempts > 0 {
			d.Next += fmt.Sprintf("; gives up after %d attempts", retry.MaxAttempts)
		}
	}

	if r.RetryAfter > 0 {
		d.Next += fmt.Sprintf("; the last response had a Retry-After of %s", time.Duration(r.RetryAfter).Round(time.Second))
	}
}

// explainRejected describes a pending delivery that gets no further attempt by itself.
func explainRejected(parked bool, d *apitype.Delivery) {
	if !parked {
		d.Next = "the destination rejected it permanently, so it becomes a dead letter without another attempt"
		return
	}
	d.Next = "the destination rejected it permanently, so " + awaitsResend(d)
}

func awaitsResend(d *apitype.Delivery) string {
	wait := "its key is parked and later events wait until you resend or discard it"
	if d.StuckEvents > 1 {
		wait += "; a replay sends its whole batch of " + humanize.Count(d.StuckEvents, "event")
	}
	return wait + "; to resend it, run penstock dlq replay --id " + d.DeadLetterID
}

// batchID reads the positions of a batch's ends from the log.
func (s *Service) batchID(ctx context.Context, em fsm.EmitterInfo, first, last uint64) (string, error) {
	applied, _ := s.machine.Applied()
	var ends []event.Position
	for _, seq := range [...]uint64{first, last} {
		err := s.reader.Numbered(ctx, em.ChannelIndex, seq, applied, nil, func(n logread.Numbered) bool {
			ends = append(ends, n.Position())
			return false
		})
		if err != nil {
			return "", err
		}
	}

	if len(ends) < 2 {
		return "", fmt.Errorf("sequence numbers %d to %d are not all in the log", first, last)
	}
	return s.machine.BatchIDAfterPurges(em.EmitterRef, fsm.Batch{First: first, Last: last}, ends[0], ends[1]), nil
}

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/cores"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// resolved is a finished delivery whose outcome must be looked up in the log.
type resolved struct {
	emitter fsm.EmitterInfo
	answer  *apitype.Delivery
	// epoch is the highest epoch seen so far in the scan. The state machine refused outcomes with a lower one.
	epoch uint64
	done  bool
}

func (a explainAPI) explainDeliveries(ctx context.Context, f found) []apitype.Delivery {
	out := []apitype.Delivery{}
	for _, em := range a.deps.Machine.Emitters() {
		if em.ChannelIndex == f.channel.Index {
			out = append(out, apitype.Delivery{Emitter: em.Emitter, Owner: em.Owner, Epoch: em.Epoch})
			a.explainDelivery(ctx, f, em, &out[len(out)-1])
		}
	}
	var open []*resolved
	for i := range out {
		if em, ok := a.deps.Machine.EmitterNamed(f.channel.Index, out[i].Emitter); ok && out[i].State == stateResolved {
			open = append(open, &resolved{emitter: em, answer: &out[i]})
		}
	}
	a.explainResolved(ctx, f, open)
	for _, r := range open { // the discard of a stuck batch is no outcome
		if r.answer.State == stateResolved && a.deps.Machine.FindLetter(fsm.DeadLetterID(r.emitter.EmitterRef, f.pos)).Result == delivery.Discarded {
			r.answer.State, r.answer.Next = "discarded", "nothing: it was discarded"
		}
	}
	a.askOwners(ctx, f, out)
	return out
}

// stateResolved is the state of a finished delivery whose outcome has not been found.
const stateResolved = "resolved"

func (a explainAPI) explainDelivery(ctx context.Context, f found, em fsm.EmitterInfo, d *apitype.Delivery) {
	switch {
	case f.seq <= em.StartSeq:
		d.State, d.Next = "not-started", "nothing: the emitter started after this event"
	case a.explainDead(f, em, d):
	case !a.deps.Machine.Resolved(em.EmitterRef, f.seq):
		a.explainPending(ctx, f, em, d)
	default:
		d.State, d.Next = stateResolved, "nothing: it is resolved, and its outcome is no longer in the readable log"
	}
}

func (a explainAPI) explainDead(f found, em fsm.EmitterInfo, d *apitype.Delivery) bool {
	l, ok := a.deps.Machine.DeadLetterOf(em.EmitterRef, f.seq)
	if !ok {
		return false
	}
	d.State, d.DeadLetterID, d.Attempts, d.BatchID = l.State, l.ID, l.Attempts, l.BatchID
	d.LastClass, d.LastStatus, d.LastReason, d.LastAttempt = l.Class.String(), int(l.Status), l.Reason, apitype.Timestamp(l.At)
	keeper := cmp.Or(em.Owner, "the next owner")
	switch {
	case em.Paused:
		d.Next = "the emitter is paused"
	case l.State == fsm.StateDead && !em.Spec.DeadLetter.Exhausted(l.Redeliveries):
		d.Next = fmt.Sprintf("%s replays it on schedule (%d of %d done); to replay it now, run penstock dlq replay %s", keeper, l.Redeliveries, l.MaxRetries, l.ID)
	default:
		d.Next = fmt.Sprintf("nothing automatic: it is kept in the dead-letter volume of %s", keeper)
	}
	return true
}

func (a explainAPI) explainPending(ctx context.Context, f found, em fsm.EmitterInfo, d *apitype.Delivery) {
	d.State = "pending"
	run, closed := a.deps.Machine.BatchOf(em.EmitterRef, f.seq)
	if !closed {
		d.Next = fmt.Sprintf("its batch is still open: it closes at %d events, at its size limit, or %s after its first event",
			em.Spec.Batch.Events, time.Duration(em.Spec.Batch.Linger))
		return
	}
	var err error
	var lost *logread.LostError
	if d.BatchID, err = a.batchID(ctx, em, run.First, run.Last); errors.As(err, &lost) {
		d.Next = "nothing: " + lost.Error() + "; the emitter is stuck until you remove it and add it again"
		return
	}
	r, tried := a.deps.Machine.Retry(em.EmitterRef, run.First)
	if tried {
		d.Attempts, d.LastClass, d.LastStatus, d.LastReason = r.Attempts, r.Class.String(), int(r.Status), r.Reason
		d.LastAttempt = apitype.Timestamp(r.LastFailed)
	}
	if l, stuck := a.deps.Machine.StuckAt(em.EmitterRef, f.seq); stuck {
		d.DeadLetterID = l.ID
	}
	switch {
	case em.Owner == "":
		d.Next = "it waits for the emitter to be given an owner"
	case run.Last > em.DecidedSeq:
		d.Next = em.Owner + " has yet to apply the filter to its batch"
	case em.Paused:
		d.Next = "the emitter is paused"
	case r.Attempted && em.Semantics == spec.AtMostOnce:
		d.Next = fmt.Sprintf("nothing more is sent: %s has begun its only attempt, and will report the result", em.Owner)
	case !tried || r.Attempts == 0:
		d.Next = em.Owner + " sends it in turn"
		if em.Order != spec.OrderNone {
			d.Next += ", after earlier events, because of order " + string(em.Order)
		}
	default:
		a.explainRetry(f, em, run, r, d)
	}
}

// explainRetry computes the next attempt in the same way as the owner. It cannot see delays caused by
// an open breaker or busy slots.
func (a explainAPI) explainRetry(f found, em fsm.EmitterInfo, run fsm.Batch, r fsm.RetryInfo, d *apitype.Delivery) {
	tried := emit.Tried{
		Attempts: r.Attempts, FirstFailed: time.Unix(0, r.FirstFailed), LastFailed: time.Unix(0, r.LastFailed), Class: r.Class,
		Paused: time.Duration(r.Paused),
	}
	// Any event of a batch may have a key, so assume that one with several events is bound to a lane.
	bound := em.Order == spec.OrderTotal || em.Order == spec.OrderKey && (f.event.OrderKey() != "" || run.First != run.Last)
	next := emit.Next(em.Spec.Retry, emit.Seed(em.EmitterRef, run.First), tried, bound && em.OnKeyFailure == "park", time.Duration(r.RetryAfter))
	d.NextAttempt = next.At.UTC().Format(time.RFC3339Nano)
	ttl := time.Duration(em.Spec.Retry.TTL)
	switch {
	case next.Parked:
		d.Next = fmt.Sprintf("%s keeps retrying at the longest interval: its key is parked (%s), and later events wait", em.Owner, next.Spent)
	case next.Spent != "":
		d.Next = fmt.Sprintf("%s tries once more, then gives up: %s", em.Owner, next.Spent)
	default:
		d.Next = em.Owner + " tries again"
		if next.Last {
			d.Next += " for the last time"
		}
		if ttl > 0 {
			d.Next += "; gives up after " + tried.FirstFailed.Add(ttl+tried.Paused).UTC().Format(time.RFC3339)
		}
		if retry := em.Spec.Retry; retry.MaxAttempts > 0 {
			d.Next += fmt.Sprintf("; gives up after %d attempts", retry.MaxAttempts)
		}
	}
	if r.RetryAfter > 0 {
		d.Next += fmt.Sprintf("; the last answer had a Retry-After of %s", time.Duration(r.RetryAfter).Round(time.Second))
	}
}

// explainResolved scans the log for outcomes, because the state machine only counts resolved deliveries.
func (a explainAPI) explainResolved(ctx context.Context, f found, open []*resolved) {
	applied, _ := a.deps.Machine.Applied()
	first, err := a.deps.Reader.First()
	if err != nil {
		return
	}
	left := len(open)
	for index := max(f.pos.Index, first); index <= applied && left > 0; index++ {
		if cores.Step(ctx) != nil {
			for _, r := range open {
				if !r.done {
					r.answer.Next = "nothing: it is resolved; its outcome was not found within the deadline"
				}
			}
			return
		}
		e, err := a.deps.Reader.Entry(index)
		if err != nil {
			return
		}
		for _, c := range e.Commands {
			left -= a.outcomesIn(ctx, c, f.seq, open)
		}
	}
}

// outcomesIn applies one command to the deliveries, and returns how many of them it finished.
func (a explainAPI) outcomesIn(ctx context.Context, c []byte, seq uint64, open []*resolved) (finished int) {
	if kind, _, err := command.Split(c); err != nil || kind != command.KindOutcomes && kind != command.KindAssign && kind != command.KindVerdicts {
		return 0
	}
	decoded, err := command.Decode(c)
	if err != nil {
		return 0
	}
	for _, r := range open {
		switch cmd := decoded.(type) {
		case command.Assign:
			r.assigned(cmd)
		case command.Verdicts:
			if !r.done && r.filteredBy(cmd, seq) {
				r.done, r.answer.State, r.answer.Next = true, "filtered", "nothing: it did not match the emitter's types or filter, or the emitter was draining"
				finished++
			}
		case command.Outcomes:
			if o, ok := r.outcome(cmd, seq); ok {
				if r.done = a.explainOutcome(ctx, o, seq, r.emitter, r.answer); r.done {
					finished++
				}
			}
		}
	}
	return finished
}

// assigned raises the epoch. It is above IfEpoch whether the command was applied or refused as stale.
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

func (r *resolved) outcome(cmd command.Outcomes, seq uint64) (command.Outcome, bool) {
	em := r.emitter
	if r.done || cmd.ChannelIndex != em.ChannelIndex || cmd.EmitterIndex != em.EmitterIndex || cmd.Epoch > em.Epoch || cmd.Epoch < r.epoch {
		return command.Outcome{}, false
	}
	r.epoch = cmd.Epoch
	for _, o := range cmd.Outcomes {
		if o.First <= seq && seq <= o.Last {
			return o, true
		}
	}
	return command.Outcome{}, false
}

// explainOutcome applies one outcome. final is false after a failed attempt or a dead letter, because more
// outcomes may follow.
func (a explainAPI) explainOutcome(ctx context.Context, o command.Outcome, seq uint64, em fsm.EmitterInfo, d *apitype.Delivery) (final bool) {
	d.Attempts += o.Attempts
	d.LastAttempt, d.LastStatus, d.LastReason = apitype.Timestamp(o.At), int(o.Status), o.Reason
	switch o.Kind {
	case delivery.Delivered, delivery.Replayed:
		d.State, d.Next, d.LastClass, final = "delivered", "nothing: it is delivered", "", true
		if o.Reason != "" { // by a replay to another emitter
			d.Next, d.LastReason = d.Next+" "+o.Reason, ""
		}
	case delivery.Lost:
		d.State, d.Next, d.LastClass, final = "lost", "nothing: an at-most-once channel tries once", o.Class.String(), true
	case delivery.Dead, delivery.Poison:
		d.State, d.Next, d.LastClass = "discarded", "nothing: the dead letter was discarded", o.Class.String()
	default:
		d.LastClass = o.Class.String()
		return false
	}
	// An outcome may cover only part of a batch. Use its range only if the batch is forgotten.
	run, ok := a.deps.Machine.BatchOf(em.EmitterRef, seq)
	if !ok && em.Filtered > 0 && em.Spec.Batch.Events > 1 {
		return final // the ends of the batch may have been filtered
	}
	if !ok {
		run = fsm.Batch{First: o.First, Last: o.Last}
	}
	d.BatchID, _ = a.batchID(ctx, em, run.First, run.Last)
	return final
}

// batchID reads the positions of a batch's ends from the log.
func (a explainAPI) batchID(ctx context.Context, em fsm.EmitterInfo, first, last uint64) (string, error) {
	applied, _ := a.deps.Machine.Applied()
	var ends []event.Position
	for _, seq := range [...]uint64{first, last} {
		err := a.deps.Reader.Numbered(ctx, em.ChannelIndex, seq, applied, nil, func(n logread.Numbered) bool {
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
	return a.deps.Machine.BatchID(em.EmitterRef, ends[0], ends[1]), nil
}

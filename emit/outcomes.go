package emit

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"penstock/delivery"
	"penstock/internal/chaos"
)

// report is what is to be committed about a work, in one proposal.
type report struct {
	cs       *compactionState
	kind     delivery.Kind
	outcomes []Outcome
	n        int // deliveries that it resolves
}

// newOutcome begins a report of the whole work. At grows from report to report of a work, so that the state machine can tell
// a repeat after an unknown result from a new one.
func (cs *compactionState) newOutcome(now time.Time) Outcome {
	if !now.After(cs.lastFailed) {
		now = cs.lastFailed.Add(1)
	}
	out := Outcome{First: cs.first, Last: cs.last, Attempts: cs.unreported, At: now}
	return out
}

// resolve reports the end of a work whose deliveries are loaded: one outcome for each unbroken stretch of them.
func (r *runner) resolve(cs *compactionState, kind delivery.Kind, like Outcome) {
	parts := stretches(cs.deliveries)
	outcomes := make([]Outcome, len(parts))
	for i, p := range parts {
		out := like
		out.First, out.Last = p.first, p.last
		if kind == delivery.Dead || kind == delivery.Poison {
			out.Positions, out.CompactionID = p.positions, cs.id
		}
		outcomes[i] = out
	}
	n := len(cs.deliveries)
	r.unload(cs)
	r.report(cs, kind, outcomes)
	r.outbox[len(r.outbox)-1].n = n
}

// report queues outcomes for the next proposal. Reports of one work are committed in the order in which they are made.
func (r *runner) report(cs *compactionState, kind delivery.Kind, outcomes []Outcome) {
	for i := range outcomes {
		outcomes[i].Kind = kind
	}
	cs.unreported = 0
	if len(r.outbox) == 0 {
		r.outboxSince = time.Now()
	}
	if awaited(kind) {
		r.awaited++
	}
	r.outbox = append(r.outbox, report{cs: cs, kind: kind, outcomes: outcomes})
}

// busyDeliveries is how many deliveries a proposal is about from which on the emitter counts as busy.
const busyDeliveries = 16

// outboxDue is when what is finished is to be proposed although it is not much. A command costs every node an fsync, however few
// outcomes it carries, so those of a busy emitter keep a distance: what ended in between goes with the next. Nothing waits for an
// outcome that says delivered or failed; what somebody waits for (an announcement, an end that frees a lane) never keeps it.
func (r *runner) outboxDue() time.Time {
	due := r.outboxSince.Add(r.cfg.OutcomeLinger)
	if apart := r.proposedAt.Add(r.cfg.OutcomeInterval); r.busy && r.awaited == 0 && apart.After(due) {
		return apart
	}
	return due
}

// awaited tells whether something of this emitter waits until an outcome of the kind is committed.
func awaited(k delivery.Kind) bool { return k != delivery.Delivered && k != delivery.Failed }

// flushOutcomes proposes what is finished once enough of it is there or it has waited long enough. One proposal is under way
// at a time; what finishes meanwhile goes with the next, so batches grow with the load.
func (r *runner) flushOutcomes(now time.Time) {
	if r.proposing != nil || len(r.outbox) == 0 {
		return
	}
	if len(r.outbox) < r.cfg.OutcomeBatch && now.Before(r.outboxDue()) && !r.stop.stopping {
		return
	}
	n, positions := 0, 0
	for n < len(r.outbox) && n < r.cfg.OutcomeBatch && positions <= positionsPerProposal {
		for _, out := range r.outbox[n].outcomes {
			positions += 1 + len(out.Positions)
		}
		n++
	}
	r.proposing = r.outbox[:n:n]
	r.outbox = r.outbox[n:]
	r.outboxSince, r.proposedAt = now, now
	// In log order, each work's own reports still as they were made: the state machine moves a mark over what is resolved in order, and
	// keeps a bit for each delivery that is not.
	slices.SortStableFunc(r.proposing, func(a, b report) int { return cmp.Compare(a.cs.first, b.cs.first) })
	deliveries := 0
	var outcomes []Outcome
	for i := range r.proposing {
		rep := &r.proposing[i]
		outcomes = append(outcomes, rep.outcomes...)
		deliveries += max(1, rep.n)
		if awaited(rep.kind) {
			r.awaited--
		}
	}
	r.busy = deliveries >= busyDeliveries
	r.helpers.Go(func() { r.proposed <- r.propose(outcomes) })
}

// positionsPerProposal bounds a command: it is reached by dead letters of large compactions only.
const positionsPerProposal = 16_384

// proposeTimeout bounds one proposal; after it the result is unknown and the same outcomes are proposed again.
const proposeTimeout = 10 * time.Second

// propose commits outcomes however often it takes, while the lease is valid. It returns nil, ErrStaleEpoch, or the last
// error when workCtx ended.
func (r *runner) propose(outcomes []Outcome) error {
	var last error
	for failures := 0; ; {
		if r.writeCtx.Err() != nil {
			return errors.Join(r.writeCtx.Err(), last)
		}
		if !r.deps.Lease.Valid() {
			sleep(r.writeCtx, leasePoll)
			continue
		}
		ctx, cancel := context.WithTimeout(r.writeCtx, proposeTimeout)
		err := r.deps.Proposer.Propose(ctx, outcomes)
		cancel()
		if err == nil {
			chaos.Point("emit.after_outcome")
			r.meter.proposed("committed")
			if failures > 0 {
				r.log.Info("outcomes can be committed again")
			}
			return nil
		}
		if errors.Is(err, ErrStaleEpoch) {
			return err
		}
		r.meter.proposed("failed")
		last = err
		if failures++; failures == 1 {
			r.log.Warn("outcomes cannot be committed, trying on", "error", err)
		}
		sleep(r.writeCtx, pause(20*time.Millisecond, 2*time.Second, failures))
	}
}

func (r *runner) onProposed(err error) {
	reports := r.proposing
	r.proposing = nil
	if err != nil { // only when workCtx ended
		r.stop.lastErr = err
		r.outbox = append(reports, r.outbox...)
		for i := range reports {
			if awaited(reports[i].kind) {
				r.awaited++
			}
		}
		return
	}
	for _, rep := range reports {
		switch {
		case rep.kind == delivery.Attempted:
			rep.cs.announced = true
			r.launch(rep.cs)
		case rep.kind.Final():
			r.meter.resolved(rep.kind, rep.n)
			r.finish(rep.cs)
		}
	}
}

// sleep waits for d or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

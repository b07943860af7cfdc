package emit

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"penstock/internal/chaos"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// report holds outcomes of one batch that must be committed in the same proposal.
type report struct {
	cs       *batchState
	kind     delivery.Kind
	outcomes []Outcome
	n        int // deliveries that it resolves
}

// newOutcome returns an outcome for the whole batch. See Outcome.At for why the time must increase.
func (cs *batchState) newOutcome(now time.Time) Outcome {
	if !now.After(cs.lastFailed) {
		now = cs.lastFailed.Add(1)
	}
	out := Outcome{First: cs.first, Last: cs.last, Attempts: cs.unreported, At: now}
	return out
}

// resolve queues the final outcomes of cs, one per contiguous range. Its deliveries must be loaded.
func (r *runner) resolve(cs *batchState, kind delivery.Kind, like Outcome) {
	parts := stretches(cs.deliveries)
	outcomes := make([]Outcome, len(parts))
	for i, p := range parts {
		out := like
		out.First, out.Last = p.first, p.last
		if kind == delivery.Dead || kind == delivery.Poison {
			out.Positions, out.BatchID = p.positions(), cs.id
		}
		outcomes[i] = out
	}
	if kind == delivery.Delivered {
		r.meter.delivered(cs.deliveries, like.At)
	}
	n := len(cs.deliveries)
	r.unload(cs)
	r.report(cs, kind, outcomes)
	r.outbox[len(r.outbox)-1].n = n
}

// report queues outcomes for the next proposal. Reports for one batch are committed in order.
func (r *runner) report(cs *batchState, kind delivery.Kind, outcomes []Outcome) {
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

// An emitter counts as busy if its last proposal covered at least busyDeliveries deliveries.
const busyDeliveries = 16

// outboxDue returns when a partly filled outbox must be proposed. Every command costs each node an fsync, so
// a busy emitter spaces out its proposals. It does not do so while it is waiting for an outcome to commit,
// such as an announcement or an outcome that frees a lane.
func (r *runner) outboxDue() time.Time {
	due := r.outboxSince.Add(r.cfg.OutcomeLinger)
	if apart := r.proposedAt.Add(r.cfg.OutcomeInterval); r.busy && r.awaited == 0 && apart.After(due) {
		return apart
	}
	return due
}

// awaited reports whether the emitter waits for outcomes of this kind to commit.
func awaited(k delivery.Kind) bool { return k != delivery.Delivered && k != delivery.Failed }

// flushOutcomes proposes the outbox when it is full or due. Only one proposal runs at a time, so proposals
// grow with the load.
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
	// Sort into log order. The state machine only advances a mark for deliveries resolved in order, but
	// stores a bit for each of the others.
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

// positionsPerProposal limits a command's size. Only dead letters of large batches reach it.
const positionsPerProposal = 16_384

// proposeTimeout bounds one proposal; after it the result is unknown and the same outcomes are proposed again.
const proposeTimeout = 10 * time.Second

// propose retries until the outcomes are committed, and pauses while the lease is lost. It returns nil,
// ErrStaleEpoch, or the last error once writeCtx is cancelled.
func (r *runner) propose(outcomes []Outcome) error {
	var last error
	for failures := 0; ; {
		if r.writeCtx.Err() != nil {
			return errors.Join(r.writeCtx.Err(), last)
		}
		if !r.deps.Lease.Valid() {
			loop.Sleep(r.writeCtx, leasePoll)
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
			r.log.Warn("cannot commit outcomes; retrying", "error", err)
		}
		loop.Sleep(r.writeCtx, pause(20*time.Millisecond, 2*time.Second, failures))
	}
}

func (r *runner) onProposed(err error) {
	reports := r.proposing
	r.proposing = nil
	if err != nil { // only after writeCtx is cancelled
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
			r.finishReported(rep.cs)
		}
	}
}

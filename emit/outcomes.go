package emit

import (
	"time"

	"penstock/internal/delivery"
)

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
	r.memory.unload(cs)
	r.outbox.add(report{cs: cs, kind: kind, outcomes: outcomes, n: n})
}

// onCommitted continues with the batches whose reports are in the log.
func (r *runner) onCommitted(committed []report) {
	for _, rep := range committed {
		switch {
		case rep.kind == delivery.Attempted:
			rep.cs.announced = true
			r.launch(rep.cs, "")
		case rep.kind.Final():
			r.meter.resolved(rep.kind, rep.n)
			r.finishReported(rep.cs)
		}
	}
}

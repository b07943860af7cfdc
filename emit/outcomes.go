package emit

import (
	"time"

	"penstock/internal/delivery"
)

// newOutcome returns an outcome for the whole batch. See Outcome.At for why the time must increase.
func (bs *trackedBatch) newOutcome(now time.Time) Outcome {
	if !now.After(bs.lastFailed) {
		now = bs.lastFailed.Add(1)
	}
	out := Outcome{First: bs.first, Last: bs.last, Attempts: bs.unreported, At: now}
	return out
}

// resolve queues the final outcomes of bs, one per contiguous range. Its deliveries must be loaded.
func (r *runner) resolve(bs *trackedBatch, kind delivery.Kind, like Outcome) {
	parts := stretches(bs.deliveries)
	outcomes := make([]Outcome, len(parts))
	for i, p := range parts {
		out := like
		out.First, out.Last = p.first, p.last
		if kind == delivery.Dead || kind == delivery.Poison {
			out.Positions = p.positions()
			out.BatchID = bs.id
		}
		outcomes[i] = out
	}
	if kind == delivery.Delivered {
		r.meter.delivered(bs.deliveries, like.At)
	}
	n := len(bs.deliveries)
	r.memory.unload(bs)
	r.outbox.add(report{bs: bs, kind: kind, outcomes: outcomes, n: n})
}

// onCommitted continues with the batches whose reports are in the log.
func (r *runner) onCommitted(committed []report) {
	for _, rep := range committed {
		if rep.kind.Final() {
			r.meter.resolved(rep.kind, rep.n)
		}
		r.mode.committed(rep)
	}
}

// onWritten queues the outcomes of dead letters that are on disk (I8).
func (r *runner) onWritten(err error) {
	letters := r.letters.take()
	wasHeld := r.letters.held
	if err != nil {
		r.letters.failed(r.mode.writeFailed(letters), err)
	} else {
		r.letters.succeeded()
		for _, l := range letters {
			r.resolve(l.bs, l.kind, l.outcome)
		}
	}
	if r.letters.held != wasHeld {
		r.lagAt = time.Time{} // refresh the gauge now
	}
}

package emit

import (
	"time"

	"penstock/internal/delivery"
)

// newOutcome returns an outcome for the whole batch. See Outcome.At for why the time must increase.
func (batch *trackedBatch) newOutcome(now time.Time) Outcome {
	if !now.After(batch.lastFailed) {
		now = batch.lastFailed.Add(1)
	}
	return Outcome{First: batch.first, Last: batch.last, Attempts: batch.unreported, At: now}
}

// resolve queues the final outcomes of the batch, one per contiguous range. Its deliveries must be loaded.
func (r *runner) resolve(batch *trackedBatch, kind delivery.Kind, template Outcome) {
	parts := ContiguousRanges(batch.deliveries)
	outcomes := make([]Outcome, len(parts))
	for i, p := range parts {
		out := template
		out.First, out.Last = p.First, p.Last
		if kind == delivery.Dead || kind == delivery.Poison {
			out.Positions = p.positions()
			out.BatchID = batch.id
		}
		outcomes[i] = out
	}

	r.progress.at = time.Now()
	if kind == delivery.Delivered {
		r.meter.delivered(batch.deliveries, template.At)
	}

	n := len(batch.deliveries)
	r.memory.unload(batch)
	r.outbox.add(report{batch: batch, kind: kind, outcomes: outcomes, n: n})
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
	for _, l := range letters {
		r.memory.release(l.batch)
	}

	wasBlocked := r.letters.blocked
	if err != nil {
		r.letters.failed(letters, err)
		r.dropUnwritten()
	} else {
		r.letters.succeeded()
		for _, l := range letters {
			r.resolveWritten(&l)
		}
	}

	if r.letters.blocked != wasBlocked {
		r.refreshAt = time.Time{} // refresh the gauge now
	}
}

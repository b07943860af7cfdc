package emit

import (
	"slices"

	"penstock/internal/delivery"
)

// division is an attempt whose events had different results. The events with a final result form parts, which are
// resolved like small batches. The whole batch waits in its lanes until every part is committed. So the order
// holds, and a reload finds only the events that are still to be tried.
type division struct {
	whole   *trackedBatch
	parts   int        // not yet committed
	rest    []Delivery // the events to try again
	failure Result     // of the first of them
}

// divide handles an attempt with a result for each event.
func (p *push) divide(bs *trackedBatch, answer Result) {
	div := &division{whole: bs}
	var delivered []Delivery
	for run, res := range answer.Runs(bs.deliveries) {
		switch {
		case res.OK:
			delivered = append(delivered, run...)
		case p.isFinal(bs, res.Class):
			p.failPart(div.newPart(run), res)
		default:
			if div.rest == nil {
				div.failure = res
			}
			div.rest = append(div.rest, run...)
		}
	}
	if len(delivered) > 0 { // one part, so that they are committed together
		part := div.newPart(delivered)
		p.run.resolve(part, delivery.Delivered, part.newOutcome(p.cfg.Now()))
	}
	p.continueWhole(div)
}

// isFinal reports whether an event of bs that has failed with this class is not tried again.
func (p *push) isFinal(bs *trackedBatch, class delivery.Class) bool {
	return p.cfg.atMostOnce() || class == delivery.ClassPoison || class == delivery.ClassPermanent && !p.run.parks(bs)
}

// newPart returns a part that includes the attempt. Its memory stays counted with the whole.
func (div *division) newPart(deliveries []Delivery) *trackedBatch {
	div.parts++
	bs := div.whole
	return &trackedBatch{
		pushed: pushRecord{partOf: div}, id: bs.id, first: bs.first, last: bs.last, deliveries: deliveries,
		attempts: bs.attempts + 1, unreported: bs.unreported + 1,
		firstFailed: bs.firstFailed, lastFailed: bs.lastFailed, history: slices.Clip(bs.history),
	}
}

func (p *push) failPart(part *trackedBatch, res Result) {
	out := part.newOutcome(p.cfg.Now())
	out.Class = res.Class
	out.Reason = oneLine(res.Reason)
	part.lastFailed = out.At
	if part.firstFailed.IsZero() {
		part.firstFailed = out.At
	}
	part.history = append(part.history, delivery.Attempt{At: out.At, Class: out.Class, Reason: out.Reason, Body: res.Body})
	switch {
	case p.cfg.atMostOnce():
		p.run.resolve(part, delivery.Lost, out)
	case res.Class == delivery.ClassPoison:
		p.run.letters.add(part, delivery.Poison, res.Class, causePoison, out)
	default:
		p.run.letters.add(part, delivery.Dead, res.Class, Spent(p.cfg.Emitter.Retry, part.tried(res.Class)), out)
	}
}

// finishReported finishes a batch or a part after the commit of its final outcome.
func (p *push) finishReported(bs *trackedBatch) {
	if bs.pushed.partOf == nil {
		p.run.finish(bs)
		return
	}
	bs.pushed.partOf.parts--
	p.continueWhole(bs.pushed.partOf)
}

// continueWhole finishes the batch or retries its rest, once all parts are committed.
func (p *push) continueWhole(div *division) {
	switch bs := div.whole; {
	case div.parts > 0:
	case div.rest == nil:
		p.run.finish(bs)
	default:
		p.run.memory.unload(bs)
		p.run.memory.load(bs, detach(div.rest))
		p.onFailed(bs, div.failure)
	}
}

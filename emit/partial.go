package emit

import (
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/spec"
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
func (p *push) divide(batch *trackedBatch, response Result) {
	div := &division{whole: batch}
	var delivered []Delivery
	for run, res := range response.Runs(batch.deliveries) {
		switch {
		case res.OK:
			delivered = append(delivered, run...)
		case p.isFinal(batch, res.Class):
			p.failRun(div, run, res)
		default:
			if div.rest == nil {
				div.failure = res
			}
			div.rest = append(div.rest, run...)
		}
	}

	// The delivered events form a single part, so that they are committed together.
	if len(delivered) > 0 {
		part := div.newPart(delivered)
		p.run.resolve(part, delivery.Delivered, part.newOutcome(p.cfg.Now()))
	}

	// The earlier responses may quote the events that leave the batch, and the rest can stay pending indefinitely (P14).
	if div.parts > 0 {
		p.run.memory.forgetResponses(batch)
	}
	p.continueWhole(div)
}

// isFinal reports whether an event of the batch that has failed with this class is not tried again.
func (p *push) isFinal(batch *trackedBatch, class delivery.Class) bool {
	if class == delivery.ClassPoison {
		return !p.parksPoison(batch)
	}
	return p.cfg.atMostOnce() || (class == delivery.ClassPermanent && !p.run.parks(batch))
}

// newPart returns a part that includes the attempt. Its memory stays counted with the whole.
func (div *division) newPart(deliveries []Delivery) *trackedBatch {
	div.parts++
	batch := div.whole
	return &trackedBatch{
		pushed:      pushRecord{partOf: div},
		id:          batch.id,
		first:       batch.first,
		last:        batch.last,
		deliveries:  deliveries,
		attempts:    batch.attempts + 1,
		unreported:  batch.unreported + 1,
		firstFailed: batch.firstFailed,
		lastFailed:  batch.lastFailed,
		history:     slices.Clip(batch.history),
	}
}

// failRun gives up on neighbouring events that have failed in the same way.
//
// A webhook has a result for each event only if it has sent them one by one. If its spec is then rolled back, it sends the
// rest under the batch's id, and the receiver would drop a replay with that id as a duplicate. So each failed event gets an id
// of its own. One id for all of them would not do, because a replay collects only adjacent letters (fsm.Machine.BatchLetters),
// so two replays could send different events under it.
//
// If the rest fails later, its letters keep the batch's id. They are adjacent only because the webhook's rest always follows
// the events that it has finished, and because outcomes are committed in order.
func (p *push) failRun(div *division, run []Delivery, res Result) {
	if p.cfg.SinkKnowsParts() {
		p.failPart(div.newPart(run), res)
		return
	}

	for alone := range slices.Chunk(run, 1) {
		part := div.newPart(alone)
		part.id = p.cfg.IDKey.ID("event of a divided batch", []byte(div.whole.id), []byte(alone[0].Position.String()))
		p.failPart(part, res)
	}
}

// SinkKnowsParts reports whether the sink is told when it gets only a part of a batch, as a plugin is. Other destinations
// may take the second part with the same id for a duplicate.
func (c *Config) SinkKnowsParts() bool { return c.Emitter.Kind == spec.KindPlugin }

func (p *push) failPart(part *trackedBatch, res Result) {
	out := part.newOutcome(p.cfg.Now())
	out.Class = res.Class
	out.Status = res.Status
	out.Cause = res.Cause
	out.Reason = OneLine(res.Reason)

	part.lastFailed = out.At
	if part.firstFailed.IsZero() {
		part.firstFailed = out.At
	}
	part.history = append(part.history, delivery.Attempt{
		At:     out.At,
		Class:  out.Class,
		Status: out.Status,
		Cause:  out.Cause,
		Reason: out.Reason,
		Body:   res.Body,
	})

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
func (p *push) finishReported(batch *trackedBatch) {
	if batch.pushed.partOf == nil {
		p.run.finish(batch)
		return
	}
	batch.pushed.partOf.parts--
	p.continueWhole(batch.pushed.partOf)
}

// continueWhole finishes the batch or retries its rest, once all parts are committed.
func (p *push) continueWhole(div *division) {
	if div.parts > 0 {
		return
	}

	batch := div.whole
	if div.rest == nil {
		p.run.finish(batch)
		return
	}

	p.run.memory.unload(batch)
	p.run.memory.load(batch, detach(div.rest))
	batch.expiry.at = p.cfg.ExpiresAt(div.rest)
	batch.expiry.events = len(div.rest)
	p.onFailed(batch, div.failure)
}

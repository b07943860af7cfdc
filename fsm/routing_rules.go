package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// routingDiffers reports whether want, an emitter of c, has another selection than e or another need for verdicts.
func (e *emitter) routingDiffers(c *spec.Channel, want *spec.Emitter) bool {
	return !e.spec.Selection().Equal(want.Selection()) ||
		e.besideQueue != besideQueue(c, want) ||
		e.spec.Transforms() != want.Transforms() ||
		e.spec.TransformNeedsVerdict() != want.TransformNeedsVerdict()
}

// changeRouting makes want apply to all later events. The earlier ones stay deliverable, or still get their verdicts.
// Call it after cutOpen, while e has its old spec.
func (e *emitter) changeRouting(s *state, want spec.Selection) {
	r := &e.routing
	have := e.spec.Selection()

	if !e.routes() {
		r.selected = e.cut
	}
	r.decided = e.lastDecided()

	if e.selectionInUse() {
		r.old = append(r.old, oldSelection{have, e.ch.seq})
	}
	if !have.Equal(want) {
		r.changed = e.ch.seq
	}

	switch {
	case !want.Draining:
		r.drainTo = 0
	case !have.Equal(want):
		r.drainTo = e.ch.seq
	}

	s.markDirty(e.rowRouting())
}

// selectionOverflow describes the first emitter that has no space for another change of its selection, or returns "".
func (c *channel) selectionOverflow(want *spec.Channel) string {
	for _, w := range want.Emitters {
		e := c.emitterNamed(w.Name)
		if e != nil && len(e.routing.old) >= maxOldSelections && e.selectionInUse() && e.routingDiffers(want, &w) {
			return fmt.Sprintf("emitter %s still has undecided events under %d earlier filters; wait for its owner to catch up",
				e.name, maxOldSelections)
		}
	}
	return ""
}

// drained reports whether a draining emitter has finished. Open dead letters and a replay job still need it.
func (e *emitter) drained(s *state) bool {
	return e.spec.Draining && e.low >= e.routing.drainTo && e.dead+e.poison == 0 && s.jobs.using(e.ref()) == nil
}

// retireDrained removes the drained emitters. They stay in the spec, so that applying it again changes nothing.
func (c *channel) retireDrained(s *state) {
	for i := len(c.emitters) - 1; i >= 0; i-- {
		if e := c.emitters[i]; e.drained(s) {
			c.emitters = slices.Delete(c.emitters, i, i+1)
			s.retireEmitter(c, e)
			s.dropCarried(c, 1, c.seq)
			s.markDirty(c.rowSpec)
			s.entry.news.setupOf(c)
		}
	}
}

// applyVerdicts returns the status of the last rejected item, or OK.
func (s *state) applyVerdicts(c command.Verdicts) command.PlainResult {
	res := command.PlainResult{Status: command.OK}
	for _, v := range c.Items {
		switch e := s.emitter(v.EmitterRef); {
		case e == nil:
			res.Status = command.NoSuchEmitter
		case e.epoch != v.Epoch || e.owner != c.Node || c.Node == "":
			res.Status = command.StaleEpoch
		case v.First <= e.lastDecided(): // a retried proposal: the first verdict stands (I6)
			res.Status = command.NotNeeded
		case !e.validVerdicts(v):
			res.Status = command.Malformed
		default:
			e.decide(s, v)
		}
	}
	return res
}

// validVerdicts reports whether v begins at the first undecided event, ends in a closed batch, and covers only events
// with the same filter.
func (e *emitter) validVerdicts(v command.VerdictRange) bool {
	inRange := func(seqs []uint64) bool {
		return len(seqs) == 0 || (seqs[0] >= v.First && seqs[len(seqs)-1] <= v.Last)
	}
	_, last := e.nextSelection()
	isNext := v.First == e.lastDecided()+1 && v.First <= v.Last && v.Last <= last
	return isNext && inRange(v.Selected) && inRange(v.Failed)
}

// decide resolves the events between the selected ones as filtered.
func (e *emitter) decide(s *state, v command.VerdictRange) {
	r := &e.routing
	from := v.First
	wasSparse := e.sparse()

	for _, seq := range v.Selected {
		r.filtered += s.resolveAll(e, from, seq-1)
		r.selected = seq
		from = seq + 1
	}
	r.filtered += s.resolveAll(e, from, v.Last)
	r.decided = v.Last
	s.entry.news.work(e)

	r.failed = append(slices.DeleteFunc(r.failed, e.has), v.Failed...)
	if len(r.old) > 0 && r.old[0].last == v.Last {
		r.old = slices.Delete(r.old, 0, 1)
	}

	s.markDirty(e.rowRouting())
	s.markDirty(e.rowProgress)

	s.advanceFloorPoint(e)
	s.dropCarried(e.ch, e.batchStart(v.First), v.Last)
	s.dropCarriedIfNowSparse(e, wasSparse)
	s.forgetBatches(e, v.First, v.Last)
}

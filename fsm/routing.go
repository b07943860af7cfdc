package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/spec"
)

// maxOldSelections limits the replaced selections of one emitter. It affects the replicated state and must never change.
const maxOldSelections = 16

// routing is the progress of an emitter's filter. The state machine evaluates no filter. It keeps each selection
// until the owner has committed verdicts for all events that were accepted under it.
//
// Invariant, while the emitter routes: low <= decided <= cut, and decided < old[0].last < old[1].last ...
type routing struct {
	decided   uint64 // every event up to it has its verdict; see emitter.lastDecided
	selected  uint64 // the decided events after it are all filtered
	filtered  uint64 // the ledger's column
	drainTo   uint64 // while draining: the last event accepted before
	old       []oldSelection
	tooCostly []uint64 // ascending; the owner turns these pending events into poison
}

// oldSelection is a replaced selection, with the last event that it applies to.
type oldSelection struct {
	spec.Selection
	last uint64
}

// routes reports whether the emitter's events need verdicts.
func (e *emitter) routes() bool { return len(e.routing.old) > 0 || !e.spec.Selection().All() }

// lastDecided returns the last event that may be delivered.
func (e *emitter) lastDecided() uint64 {
	if e.routes() {
		return max(e.routing.decided, e.start)
	}
	return e.cut
}

// nextSelection returns the selection of the first undecided event, and the last event that it may decide now.
func (e *emitter) nextSelection() (s spec.Selection, last uint64) {
	if old := e.routing.old; len(old) > 0 {
		return old[0].Selection, old[0].last
	}
	return e.spec.Selection(), e.cut
}

// selectionInUse reports whether undecided events were accepted under the current selection.
func (e *emitter) selectionInUse() bool {
	if old := e.routing.old; len(old) > 0 {
		return old[len(old)-1].last < e.ch.seq
	}
	return e.routes() && e.lastDecided() < e.ch.seq
}

// changeSelection makes want apply to all later events. Call it after cutOpen, while e has its old spec.
func (e *emitter) changeSelection(s *state, want spec.Selection) {
	r, have := &e.routing, e.spec.Selection()
	if have.Equal(want) {
		return
	}
	if !e.routes() {
		r.selected = e.cut
	}
	r.decided, r.drainTo = e.lastDecided(), 0
	if e.selectionInUse() {
		r.old = append(r.old, oldSelection{have, e.ch.seq})
	}
	if want.Draining {
		r.drainTo = e.ch.seq
	}
	s.mark(e.rowRouting())
}

// selectionOverflow describes the first emitter that has no room for another change of its selection, or returns "".
func (c *channel) selectionOverflow(want *spec.Channel) string {
	for _, w := range want.Emitters {
		e := c.emitterNamed(w.Name)
		if e != nil && len(e.routing.old) >= maxOldSelections && e.selectionInUse() && !e.spec.Selection().Equal(w.Selection()) {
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
			s.mark(c.rowSpec)
		}
	}
}

// applyVerdicts returns the status of the last rejected item, or OK.
func applyVerdicts(s *state, c command.Verdicts) command.PlainResult {
	res := command.PlainResult{Status: command.OK}
	for _, v := range c.Items {
		switch e := s.emitter(v.EmitterRef); {
		case e == nil:
			res.Status = command.NoSuchEmitter
		case e.epoch != v.Epoch || e.owner != c.Node || c.Node == "":
			res.Status = command.StaleEpoch
		case v.First <= e.lastDecided(): // a repeated proposal: the first verdict stands (I6)
			res.Status = command.NotNeeded
		case !e.validVerdicts(v):
			res.Status = command.Malformed
		default:
			e.decide(s, v)
		}
	}
	return res
}

func (e *emitter) validVerdicts(v command.VerdictRange) bool {
	inRange := func(seqs []uint64) bool {
		return len(seqs) == 0 || seqs[0] >= v.First && seqs[len(seqs)-1] <= v.Last
	}
	_, last := e.nextSelection()
	return v.First == e.lastDecided()+1 && v.First <= v.Last && v.Last <= last && inRange(v.Selected) && inRange(v.TooCostly)
}

// decide resolves the events between the selected ones as filtered.
func (e *emitter) decide(s *state, v command.VerdictRange) {
	r, from := &e.routing, v.First
	for _, seq := range v.Selected {
		r.filtered += s.resolveAll(e, from, seq-1)
		r.selected, from = seq, seq+1
	}
	r.filtered += s.resolveAll(e, from, v.Last)
	r.decided = v.Last
	r.tooCostly = append(r.tooCostlyIn(e.low+1, v.Last), v.TooCostly...)
	if len(r.old) > 0 && r.old[0].last == v.Last {
		r.old = slices.Delete(r.old, 0, 1)
	}
	s.mark(e.rowRouting())
	s.mark(e.rowProgress)
	s.moveNeed(e)
	s.dropCarried(e.ch, e.batchStart(v.First), v.Last)
	for _, row := range e.batches.prune(e.low) {
		s.mark(row)
	}
}

func (r *routing) tooCostlyIn(first, last uint64) []uint64 {
	from, _ := slices.BinarySearch(r.tooCostly, first)
	to, _ := slices.BinarySearch(r.tooCostly, last+1)
	return r.tooCostly[from:to]
}

// sparse reports whether nextNeeded defines the events that the emitter needs. Otherwise it needs whole batches.
func (e *emitter) sparse() bool { return e.routing.filtered > 0 }

// nextNeeded returns the first event in first..last that a pending batch needs, or last+1. A batch needs its
// unresolved events. It also needs its first and last one, because their positions make its id.
func (e *emitter) nextNeeded(first, last uint64) uint64 {
	first = max(first, e.base()+1)
	c, closed := e.batches.find(first)
	switch {
	case !closed || first > last:
	case e.nextUnresolved(c.First, c.Last) > c.Last:
		first = e.batchStart(e.nextUnresolved(c.Last+1, last+spec.MaxBatchEvents))
	case first > c.First:
		first = min(e.nextUnresolved(first, c.Last), c.Last)
	}
	return min(first, last+1)
}

// batchStart returns the first event of the closed batch that contains seq, or else seq.
func (e *emitter) batchStart(seq uint64) uint64 {
	if c, ok := e.batches.find(seq); ok {
		return c.First
	}
	return seq
}

func (e *emitter) rowRouting() string { return rowKey(tableRouting, e.ch.index, e.index) }

// appendRow reports false for an emitter that never had a selection, so that older versions can read its state.
func (r *routing) appendRow(dst []byte) ([]byte, bool) {
	for _, n := range [...]uint64{r.decided, r.selected, r.filtered, r.drainTo, uint64(len(r.old))} {
		dst = wire.AppendUint(dst, n)
	}
	for _, o := range r.old {
		dst = wire.AppendString(wire.AppendBool(wire.AppendUint(dst, o.last), o.Draining), o.Filter)
		dst = wire.AppendUint(dst, uint64(len(o.Types)))
		for _, t := range o.Types {
			dst = wire.AppendString(dst, t)
		}
	}
	dst = wire.AppendUint(dst, uint64(len(r.tooCostly)))
	for _, seq := range r.tooCostly {
		dst = wire.AppendUint(dst, seq)
	}
	return dst, r.decided > 0 || len(r.old) > 0
}

func (r *routing) readRow(in *wire.Reader) {
	r.decided, r.selected, r.filtered, r.drainTo = in.Uint(), in.Uint(), in.Uint(), in.Uint()
	for range in.Count(4) {
		var o oldSelection
		o.last, o.Draining, o.Filter = in.Uint(), in.Bool(), string(in.Bytes())
		for range in.Count(1) {
			o.Types = append(o.Types, string(in.Bytes()))
		}
		r.old = append(r.old, o)
	}
	for range in.Count(1) {
		r.tooCostly = append(r.tooCostly, in.Uint())
	}
}

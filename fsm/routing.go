package fsm

import (
	"slices"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// maxOldSelections limits the replaced selections of one emitter. It affects the replicated state and must never change.
const maxOldSelections = 16

// routing is the progress of an emitter's filter. The state machine evaluates no filter. It keeps each selection
// until the owner has committed verdicts for all events that were accepted under it.
//
// Invariant, while the emitter routes: low <= decided <= cut, and decided < old[0].last < old[1].last ...
type routing struct {
	decided  uint64 // every event up to it has its verdict; see emitter.lastDecided
	selected uint64 // the decided events after it are all filtered
	filtered uint64 // the ledger's column
	drainTo  uint64 // while draining: the last event accepted before
	changed  uint64 // the last event accepted before the present selection
	old      []oldSelection
	failed   []uint64 // ascending; the owner parks these or turns them into poison, and the next verdict drops the resolved ones
	parkFrom parkFrom
}

// oldSelection is a replaced selection, with the last event that it applies to.
type oldSelection struct {
	spec.Selection
	last uint64
}

// routes reports whether the emitter's events need verdicts.
func (e *emitter) routes() bool {
	return len(e.routing.old) > 0 || !e.spec.Selection().All() || e.besideQueue || e.spec.TransformNeedsVerdict()
}

// besideQueue reports whether e is one of several queues of the channel. It then needs verdicts even without a filter.
// Otherwise its pending events would include the unread messages of the others, and autoscalers go by that count.
func besideQueue(c *spec.Channel, e *spec.Emitter) bool {
	return e.Queue != nil && slices.ContainsFunc(c.Emitters, func(other spec.Emitter) bool { return other.Queue != nil && other.Name != e.Name })
}

// lastDecided returns the last event that has no verdict outstanding, and so may be delivered.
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

func (r *routing) failedIn(first, last uint64) []uint64 {
	from, _ := slices.BinarySearch(r.failed, first)
	to, _ := slices.BinarySearch(r.failed, last+1)
	return r.failed[from:to]
}

// tooManyFailures reports whether the verdicts must wait until some failed events are resolved. This bounds routing.failed.
// It cannot deadlock, because so many events include a fully decided batch.
func (e *emitter) tooManyFailures() bool {
	if len(e.routing.failed) <= spec.MaxBatchEvents {
		return false
	}

	pending := 0
	for _, seq := range e.routing.failed {
		if !e.has(seq) {
			pending++
		}
	}
	return pending > spec.MaxBatchEvents
}

// sparse reports whether the emitter has ever filtered an event out. It then needs only some events of a pending batch
// (see nextNeeded), whereas other emitters need whole batches.
func (e *emitter) sparse() bool { return e.routing.filtered > 0 }

// nextNeeded returns the first event in first..last that a pending batch needs, or last+1. A batch needs its
// unresolved events. It also needs its first and last one, because their positions make its id.
func (e *emitter) nextNeeded(first, last uint64) uint64 {
	first = max(first, e.wholeBatchesResolvedTo()+1)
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

// appendRouting encodes the verdicts of an emitter's filter. An emitter that never had a selection has no row.
//
//	key    channel, emitter
//	value  decided n, selected n, filtered n, drain to n, count n, { last n, draining b, filter s, count n,
//	       { type s } }, count n, { failed seq n }, changed n; if either is set: park from n, park keyless from n
func appendRouting(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	r := &e.routing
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

	dst = wire.AppendUint(dst, uint64(len(r.failed)))
	for _, seq := range r.failed {
		dst = wire.AppendUint(dst, seq)
	}

	dst = wire.AppendUint(dst, r.changed)
	if r.parkFrom != (parkFrom{}) {
		dst = wire.AppendUint(wire.AppendUint(dst, r.parkFrom.keyed), r.parkFrom.keyless)
	}
	return dst, r.decided > 0 || r.filtered > 0 || len(r.old) > 0 || r.changed > 0
}

func readRouting(_ *state, e *emitter, _ rowID, in *wire.Reader) {
	r := &e.routing
	r.decided = in.Uint()
	r.selected = in.Uint()
	r.filtered = in.Uint()
	r.drainTo = in.Uint()

	for range in.Count(4) {
		var o oldSelection
		o.last = in.Uint()
		o.Draining = in.Bool()
		o.Filter = string(in.Bytes())
		for range in.Count(1) {
			o.Types = append(o.Types, string(in.Bytes()))
		}
		r.old = append(r.old, o)
	}

	for range in.Count(1) {
		r.failed = append(r.failed, in.Uint())
	}
	r.changed = in.Uint()

	if in.Len() > 0 {
		r.parkFrom = parkFrom{keyed: in.Uint(), keyless: in.Uint()}
		if r.parkFrom == (parkFrom{}) {
			in.Fail("an empty start of parking")
		}
	}
}

// decideAhead is how far beyond its low-water mark an emitter decides. Each such event takes a bit of the resolved
// set, so this is 32 MiB.
const decideAhead = 1 << 28

// Undecided is the next range of events that an emitter's owner must decide. It is empty if First > Last.
type Undecided struct {
	delivery.EmitterRef
	Channel, Emitter string
	Epoch            uint64
	First, Last      uint64
	Selection        spec.Selection
	// Transform is the present one, also for events that were accepted under another, because attempts use it too. It
	// is empty if all the batches are single events, because the owner checks those when it reads them.
	Transform spec.Transform
	// AwaitsPoison means that the range stays empty until some of the events whose expressions have failed are resolved.
	AwaitsPoison bool
}

// Undecided returns a range for each of the node's emitters that needs verdicts, including paused ones. It leaves out
// the channels without unfinished work.
func (m *Machine) Undecided(node string) (all []Undecided) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.active {
		if !c.idle() {
			all = c.appendUndecided(all, node)
		}
	}
	return all
}

// UndecidedIn returns the ranges of a node's emitters in one channel that need verdicts, also the empty ranges.
func (m *Machine) UndecidedIn(channelIndex uint64, node string) []Undecided {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return nil
	}
	return c.appendUndecided(nil, node)
}

func (c *channel) appendUndecided(all []Undecided, node string) []Undecided {
	for _, e := range c.emitters {
		if e.routes() && e.owner == node {
			all = append(all, e.undecided())
		}
	}
	return all
}

// UndecidedOf returns the range of one emitter. It is empty if the emitter needs no verdicts, or does not exist.
func (m *Machine) UndecidedOf(ref delivery.EmitterRef) Undecided {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return Undecided{First: 1}
	}
	return e.undecided()
}

// undecided returns the next range of events that need a routing decision, and the selection that applies to them.
func (e *emitter) undecided() Undecided {
	selection, last := e.nextSelection()
	awaitsPoison := e.tooManyFailures()
	if awaitsPoison {
		last = e.lastDecided()
	}

	u := Undecided{
		EmitterRef:   e.ref(),
		Channel:      e.ch.spec.Name,
		Emitter:      e.name,
		Epoch:        e.epoch,
		First:        e.lastDecided() + 1,
		Last:         min(last, e.low+decideAhead),
		Selection:    selection,
		AwaitsPoison: awaitsPoison,
	}

	// Events from before a change of the spec may still be in larger batches. Single ones are checked when they are due.
	hasLargerBatches := len(e.routing.old) > 0 && !e.batches.allSingle(u.First, u.Last)
	if e.spec.TransformNeedsVerdict() || hasLargerBatches {
		u.Transform = e.spec.Transformation()
	}
	return u
}

// decidedBatches is Machine.Batches for an emitter with a filter. It skips filtered events a word at a time.
// It stops at the last selected event, because the rest would otherwise be scanned after every entry.
func (e *emitter) decidedBatches(from uint64, limit int) (all []Batch) {
	decided := e.lastDecided()
	end := e.routing.selected
	for len(all) < limit {
		from = e.nextUnresolved(from, end)
		c, ok := e.batches.find(from)
		if from > end || !ok || c.Last > decided {
			break
		}

		all = append(all, c)
		from = c.Last + 1
	}
	return all
}

// Excluded returns the events of a batch that can't simply be sent, ascending: the resolved ones, and those whose
// verdict was a failure. See Resolved and Parking.
func (m *Machine) Excluded(ref delivery.EmitterRef, b Batch) (resolved, failed []uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e != nil {
		failed = slices.Clone(e.routing.failedIn(b.First, b.Last))
	}
	return resolvedOf(e, b.First, b.Last), failed
}

package fsm

import (
	"math/bits"
	"reflect"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// emitter is the progress of one destination. Its deliveries are the channel's sequence numbers above start.
// Those up to cut are in closed batches, and cut+1..ch.seq is the open batch.
//
// Invariant: start <= low <= cut <= ch.seq.
type emitter struct {
	ch    *channel
	index uint64 // creation index
	name  string
	spec  spec.Emitter

	placement
	pausedAt int64 // stamp; 0 if it is running, or was paused below LevelWaits
	start    uint64

	resolvedSet
	cut     uint64
	open    openBatch
	batches batches
	routing routing

	// need holds back the floor, and only increases. It is a point at or below the first event still needed
	// at its original position. It is meaningless while there is no such event.
	need point
	// Every delivery up to held is resolved or carried. It is 0 if low already implies that.
	held uint64

	delivered, dead, poison, discarded, lost uint64

	retries map[uint64]*retry // by the batch's first sequence number
	letters []*letterRange    // ascending
	claims  map[uint64]*claim // replays under way, by sequence number

	rowEmitter, rowProgress string
}

// openBatch counts the events since the last cut. since is the stamp of the first one.
type openBatch struct {
	events, bytes uint64
	since         int64
}

func newEmitter(c *channel, index uint64, name string) *emitter {
	return &emitter{
		ch: c, index: index, name: name,
		resolvedSet: resolvedSet{blocks: map[uint64]*block{}}, retries: map[uint64]*retry{},
		claims:      map[uint64]*claim{},
		rowEmitter:  rowKey(tableEmitter, c.index, index),
		rowProgress: rowKey(tableProgress, c.index, index),
	}
}

func (e *emitter) ref() delivery.EmitterRef {
	return delivery.EmitterRef{ChannelIndex: e.ch.index, EmitterIndex: e.index}
}

func sameEmitter(a, b *spec.Emitter) bool { return reflect.DeepEqual(a, b) }

// pending is computed from the resolved set, so that it can cross-check the ledger's counters (I5).
func (e *emitter) pending() uint64 { return e.ch.seq - e.low - e.count }

// unresolvedBytes estimates the size of the backlog. Individual event sizes are not stored, so it scales the
// bytes since need, and the carried bytes, by the pending fraction. One stuck delivery thus does not count
// for everything delivered after it.
func (e *emitter) unresolvedBytes() uint64 {
	var bytes, events uint64
	if e.frontier() < e.ch.seq {
		bytes, events = e.ch.bytes-e.need.bytes, e.ch.seq+1-e.need.seq
	}
	if e.held > 0 {
		bytes, events = bytes+e.ch.carried.bytes, events+e.ch.carried.events
	}
	return share(bytes, e.pending(), events)
}

// share returns bytes * part / of, capped at bytes.
func share(bytes, part, of uint64) uint64 {
	if part >= of {
		return bytes
	}
	hi, lo := bits.Mul64(bytes, part)
	n, _ := bits.Div64(hi, lo, of)
	return n
}

func (e *emitter) ledger() LedgerRow {
	return LedgerRow{
		Emitter: e.name, EmitterIndex: e.index, Accepted: e.ch.seq - e.start, Delivered: e.delivered, Dead: e.dead,
		Poison: e.poison, Discarded: e.discarded, Lost: e.lost, Filtered: e.routing.filtered, Pending: e.pending(),
	}
}

// markEmitter marks every row of the emitter.
func (s *state) markEmitter(e *emitter) {
	s.mark(e.rowEmitter)
	s.mark(e.rowProgress)
	for _, b := range e.blocks {
		s.mark(b.row)
	}
	for _, c := range e.batches.chunks {
		s.mark(c.row)
	}
	for _, r := range e.retries {
		s.mark(r.row)
	}
	for _, d := range e.letters {
		s.mark(d.row)
	}
	s.mark(e.rowRouting())
	s.mark(rowKey(tableHeld, e.ch.index, e.index))
	s.mark(rowKey(tableNextOwners, e.ch.index, e.index))
}

// forget removes the claims, job and dead-letter ids of an emitter that is being deleted.
func (s *state) forget(e *emitter) {
	s.endClaims(e, "the emitter was removed")
	if j := s.jobs.using(e.ref()); j != nil {
		endJob(s, j, command.JobAborted, "emitter "+e.name+" was removed")
	}
	for _, d := range e.letters {
		for i := range d.letters {
			delete(s.open, letterID(e.ref(), d.letters[i].position))
		}
	}
	s.markEmitter(e)
}

// cutOpen closes the open batch.
func (s *state) cutOpen(e *emitter) {
	if e.open.events == 0 {
		return
	}
	s.mark(e.batches.add(e, e.cut+1, e.open.events, 1))
	s.mark(e.rowProgress)
	e.cut += e.open.events
	e.open = openBatch{}
}

// due reports whether the open batch is past its linger time.
func (e *emitter) due(stamp int64) bool {
	return e.open.events > 0 && stamp-e.open.since >= int64(e.spec.Batch.Linger)
}

// gather adds an event of the given size to the open batch, and cuts at the spec's limits.
func (s *state) gather(e *emitter, bytes uint64) {
	limit := &e.spec.Batch
	if limit.Bytes > 0 && e.open.events > 0 && e.open.bytes+bytes > uint64(limit.Bytes) {
		s.cutOpen(e)
	}
	if e.open.events == 0 {
		e.open.since = s.stamp
	}
	e.open.events++
	e.open.bytes += bytes
	if e.open.events >= uint64(max(limit.Events, 1)) || (limit.Bytes > 0 && e.open.bytes >= uint64(limit.Bytes)) {
		s.cutOpen(e)
	}
}

// gatherSingles adds count events as one batch each.
func (s *state) gatherSingles(e *emitter, count uint64) {
	s.cutOpen(e)
	s.mark(e.batches.add(e, e.cut+1, 1, count))
	e.cut += count
}

// single reports whether every event is its own batch.
func (e *emitter) single() bool { return e.spec.Batch.Events <= 1 }

// cutBacklog divides existing events into batches for an emitter that starts in the past. Only the sizes
// between points are known, so a range over the byte limit is split evenly.
func (s *state) cutBacklog(e *emitter) {
	c := e.ch
	if e.single() {
		s.mark(e.batches.add(e, e.cut+1, 1, c.seq-e.cut))
		e.cut = c.seq
		return
	}
	from := e.need
	for from.seq <= c.seq {
		to, ok := c.points.after(func(p *point) bool { return p.seq <= from.seq })
		if !ok {
			to = c.tip()
		}
		s.gatherStretch(e, to.seq-from.seq, to.bytes-from.bytes)
		from = to
	}
	s.cutOpen(e)
}

// gatherStretch adds a stretch of events of which only the total size is known.
func (s *state) gatherStretch(e *emitter, events, bytes uint64) {
	limit, most := &e.spec.Batch, uint64(max(e.spec.Batch.Events, 1))
	if e.open.events+events > most || (limit.Bytes > 0 && e.open.bytes+bytes > uint64(limit.Bytes)) {
		s.cutOpen(e)
	}
	part := min(events, most)
	if limit.Bytes > 0 && bytes > uint64(limit.Bytes) {
		parts := min((bytes+uint64(limit.Bytes)-1)/uint64(limit.Bytes), events)
		part = min(part, max(events/parts, 1))
	}
	average := bytes / events
	for events > 0 {
		n := min(part, events)
		e.open.events += n
		e.open.bytes += average * n
		e.open.since = s.stamp
		if events -= n; events > 0 {
			s.cutOpen(e)
		}
	}
}

// tick closes the batches that are past their linger time, and removes drained emitters.
func (s *state) tick() {
	for _, c := range s.order {
		c.retireDrained(s)
		for _, e := range c.emitters {
			if e.due(s.stamp) {
				s.cutOpen(e)
			}
		}
	}
}

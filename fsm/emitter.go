package fsm

import (
	"reflect"
	"slices"
	"sync/atomic"

	"penstock/fsm/internal/wire"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// An emitter may be millions of events behind, so the state keeps no record for each pending delivery. Instead, four
// sequence numbers divide the channel's events. Each is the last event of the part to its left, and none ever decreases:
//
//	            start    <=    low        <=          cut    <=    ch.seq
//	--------------+-------------+----------------------+--------------+---> sequence numbers
//	  before the  |  resolved   |  in closed batches,  |  the open    |  not yet
//	  emitter     |             |  pending or resolved |  batch       |  accepted
//
// Accepting an event raises ch.seq, closing a batch raises cut, and resolving low+1 raises low, the low-water mark.
// Deliveries that are resolved out of order wait in a bitmap until low reaches them (resolved.go). A dead letter counts
// as resolved, so it can lie on either side of low.
//
// One more sequence number says what may be sent:
//
//   - lastDecided() lies between low and cut. It equals cut unless events are waiting for a verdict, which is the owner's
//     committed decision on whether the emitter gets them, usually according to its filter (routing.go).
//
// Five more values say how much of the log the emitter needs (floor.go):
//
//   - wholeBatchesResolvedTo() is low, rounded down to the end of a batch. A partly resolved batch still needs its first
//     event, because that event's position is part of its id.
//   - pendingCarriedTo continues from there over the events that were carried (carried.go) or that no pending batch
//     needs. It can pass low and even cut, and is 0 unless it is above wholeBatchesResolvedTo().
//   - floorPoint is a point (points.go) at or before the first event above both wholeBatchesResolvedTo() and
//     pendingCarriedTo. Its log index holds back the floor.
//   - resolvedOrCarriedTo() is the greater of low and pendingCarriedTo. While it equals ch.seq, no pending delivery needs
//     its original entry, so floorPoint is ignored. The channel's next request then moves floorPoint to its own entry.
//   - lettersCarriedTo is independent of the rest. It only shortens the search for the oldest open dead letter that was
//     not carried.
//
// For example, if 101..110 is a batch and low is 104, then wholeBatchesResolvedTo() is 100. Unless event 101 is carried,
// floorPoint stays at or before it until the rest of the batch is resolved.

// emitter is the progress of one destination. Its deliveries are the channel's sequence numbers above start.
//
// Invariant: start <= low <= cut <= ch.seq.
type emitter struct {
	ch    *channel
	index uint64 // creation index
	name  string
	spec  spec.Emitter
	// besideQueue follows from the channel's spec; see the function of that name.
	besideQueue bool

	placement
	pausedAt int64 // stamp; 0 if it is running
	start    uint64

	resolvedSet
	cut     uint64
	open    openBatch
	batches batches
	routing routing

	discards discards
	barriers []barrier

	// floorPoint holds back the floor, and only increases. It is a point at or below the first event still needed
	// at its original position. It is meaningless while there is no such event.
	floorPoint point
	// Every delivery up to pendingCarriedTo is resolved or carried. It is 0 unless it is above wholeBatchesResolvedTo().
	pendingCarriedTo uint64

	delivered, dead, poison, discarded, lost uint64
	moved                                    uint64 // the part of delivered that went to another queue

	retries map[uint64]*retry // by the batch's first sequence number
	letters []*letterRange    // ascending
	claims  map[uint64]*claim // replays under way, by sequence number

	// retryOrder is filled by readers. See retriesInOrder.
	retryOrder atomic.Pointer[[]uint64]

	// These fields are derived from the rows.
	letterSlots      uint64 // in letters, open and closed
	lettersCarriedTo uint64 // every open letter up to this sequence number is carried; it only saves searching

	rowEmitter, rowProgress string
}

func newEmitter(c *channel, index uint64, name string) *emitter {
	return &emitter{
		ch:          c,
		index:       index,
		name:        name,
		resolvedSet: resolvedSet{blocks: map[uint64]*block{}},
		retries:     map[uint64]*retry{},
		claims:      map[uint64]*claim{},
		rowEmitter:  rowKey(tableEmitter, c.index, index),
		rowProgress: rowKey(tableProgress, c.index, index),
	}
}

// emitter finds an emitter by the creation indexes.
func (s *state) emitter(ref delivery.EmitterRef) *emitter {
	c := s.channels[ref.ChannelIndex]
	if c == nil {
		return nil
	}
	return c.emitter(ref.EmitterIndex)
}

func (e *emitter) ref() delivery.EmitterRef {
	return delivery.EmitterRef{ChannelIndex: e.ch.index, EmitterIndex: e.index}
}

func sameEmitter(a, b *spec.Emitter) bool { return reflect.DeepEqual(a, b) }

// pending is computed from the resolved set, so that it can cross-check the ledger's counters (I5).
func (e *emitter) pending() uint64 { return e.ch.seq - e.low - e.count }

// appendEmitter encodes the values of an emitter that seldom change.
//
//	key    channel, emitter
//	value  owner s, epoch n, paused b, start n; if any of the rest is set: paused at z; if set: barriers
func appendEmitter(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	dst = wire.AppendUint(wire.AppendString(dst, e.owner), e.epoch)
	dst = wire.AppendUint(wire.AppendBool(dst, e.paused), e.start)
	if e.pausedAt != 0 || len(e.barriers) > 0 {
		dst = wire.AppendInt(dst, e.pausedAt)
	}
	if len(e.barriers) > 0 {
		dst = appendBarriers(dst, e.barriers)
	}
	return dst, true
}

func readEmitter(_ *state, e *emitter, _ rowID, r *wire.Reader) {
	e.owner = r.String(1024)
	e.epoch = r.Uint()
	e.paused = r.Bool()
	e.start = r.Uint()
	if r.Len() > 0 {
		e.pausedAt = r.Int()
	}
	if r.Len() > 0 {
		e.barriers = readBarriers(r)
	}
}

// appendProgress encodes the values of an emitter that change with its deliveries.
//
//	key    channel, emitter
//	value  low n, cut n, open events n, bytes n, since z, floor point: seq n, index n, stamp z, prev z, bytes n; delivered n,
//	       dead n, poison n, discarded n, lost n; if set: moved n
func appendProgress(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	dst = wire.AppendUint(wire.AppendUint(dst, e.low), e.cut)
	dst = wire.AppendInt(wire.AppendUint(wire.AppendUint(dst, e.open.events), e.open.bytes), e.open.since)
	dst = appendPoint(dst, e.floorPoint, point{})

	for _, n := range [...]uint64{e.delivered, e.dead, e.poison, e.discarded, e.lost} {
		dst = wire.AppendUint(dst, n)
	}
	if e.moved > 0 {
		dst = wire.AppendUint(dst, e.moved)
	}
	return dst, true
}

func readProgress(_ *state, e *emitter, _ rowID, r *wire.Reader) {
	e.low = r.Uint()
	e.cut = r.Uint()
	e.open = openBatch{events: r.Uint(), bytes: r.Uint(), since: r.Int()}
	e.floorPoint = readPoint(r, point{})

	e.delivered = r.Uint()
	e.dead = r.Uint()
	e.poison = r.Uint()
	e.discarded = r.Uint()
	e.lost = r.Uint()
	if r.Len() > 0 {
		e.moved = r.Uint()
	}
}

// EmitterInfo describes an emitter.
type EmitterInfo struct {
	Channel string
	delivery.EmitterRef
	ChannelVersion uint64
	Emitter        string

	Spec         spec.Emitter
	Semantics    spec.Semantics
	Order        spec.Order
	OnKeyFailure string
	Parking      Parking
	Retention    spec.Retention

	Owner     string
	NextOwner string // the target of a pending handover, or ""
	Epoch     uint64
	Paused    bool  // by an operator, or because the cluster is held
	OwnPause  bool  // by an operator
	Held      bool  // the cluster is held
	PausedAt  int64 // stamp; 0 unless it is paused

	StartSeq     uint64 // its deliveries are the sequence numbers above it
	LowWater     uint64 // every delivery up to it is resolved
	CutSeq       uint64 // every delivery up to it is in a closed batch
	DecidedSeq   uint64 // no delivery up to it waits for the filter
	SelectedSeq  uint64 // the last event that its filter has selected
	SelectionSeq uint64 // the last event before its selection changed, or 0
	Filtered     uint64
	NextSeq      uint64 // the next event's

	Pending, Dead, Poison uint64
	UnresolvedBytes       uint64            // estimated uncompressed size of the pending deliveries
	Calendar              calendar.Calendar // the cluster's, on which its due times depend
}

// Emitters returns all emitters, sorted by channel name and then in spec order.
func (m *Machine) Emitters() []EmitterInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()

	count := 0
	for _, c := range m.mu.byName {
		count += len(c.emitters)
	}

	all := slices.Grow([]EmitterInfo(nil), count)
	for _, c := range m.mu.byName {
		for _, e := range c.emitters {
			all = append(all, e.info(m.mu.state))
		}
	}
	return all
}

// EmittersWithBacklog returns the emitters that have pending deliveries, in the order of their channels' creation.
func (m *Machine) EmittersWithBacklog() (all []EmitterInfo) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.pending() > 0 {
				all = append(all, e.info(m.mu.state))
			}
		}
	}
	return all
}

// Emitter looks up an emitter.
func (m *Machine) Emitter(ref delivery.EmitterRef) (EmitterInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return EmitterInfo{}, false
	}
	return e.info(m.mu.state), true
}

// EmitterNamed finds an emitter of a channel by its name.
func (m *Machine) EmitterNamed(channelIndex uint64, name string) (EmitterInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return EmitterInfo{}, false
	}

	e := c.emitterNamed(name)
	if e == nil {
		return EmitterInfo{}, false
	}
	return e.info(m.mu.state), true
}

func (e *emitter) info(s *state) EmitterInfo {
	c := e.ch
	return EmitterInfo{
		Channel:         c.spec.Name,
		EmitterRef:      e.ref(),
		ChannelVersion:  c.version,
		Emitter:         e.name,
		Retention:       c.spec.Retention,
		Spec:            e.spec,
		Semantics:       c.spec.Semantics,
		Order:           c.spec.Order,
		OnKeyFailure:    c.spec.OnKeyFailure,
		Parking:         e.parking(s.feature),
		Owner:           e.owner,
		NextOwner:       e.nextOwner,
		Epoch:           e.epoch,
		Paused:          s.stopped(&e.placement),
		OwnPause:        e.paused,
		Held:            s.held(),
		StartSeq:        e.start,
		LowWater:        e.low,
		CutSeq:          e.cut,
		NextSeq:         c.seq + 1,
		DecidedSeq:      e.lastDecided(),
		Filtered:        e.routing.filtered,
		SelectedSeq:     e.routing.selected,
		SelectionSeq:    e.routing.changed,
		PausedAt:        e.pausedAt,
		Pending:         e.pending(),
		Dead:            e.dead,
		Poison:          e.poison,
		UnresolvedBytes: e.unresolvedBytes(),
		Calendar:        s.calendar,
	}
}

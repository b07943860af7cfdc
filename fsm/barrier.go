package fsm

import (
	"math"
	"slices"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// An emitter orders events by their keys, and only among its own. So after a change of the keys, or when one emitter replaces
// another, it can't tell which new events belong behind which old ones. From feature level 2, such a change sets a barrier: the
// emitter sends no event from after the change until all of those before it are resolved.

// barrier keeps an emitter from sending the events above after, until the low-water mark of the emitter awaited has reached it.
//
// Barriers can't form a cycle, because each waits only for events that are older than the ones it holds. One that has been passed
// stays so, and the channel's next change removes it.
type barrier struct {
	after   uint64
	awaited uint64 // creation index; it may be the emitter's own
	// serial means that the events before the barrier were accepted under a total order. They may lack keys, so they are sent
	// one batch at a time.
	serial bool
}

// Barrier describes what an emitter waits for before it sends the events that were accepted after a change.
type Barrier struct {
	Emitter string // the one that waits
	After   uint64 // the last sequence number before the change

	Awaited    string // the one that has the earlier events, which is Emitter after a change of the keys
	AwaitedRef delivery.EmitterRef
}

// changesKeys reports whether want orders by keys that earlier events may not have. An event gets its key when it is accepted,
// and needs none unless the channel has order: key.
func changesKeys(have, want *spec.Channel) bool {
	if want.Order != spec.OrderKey {
		return false
	}

	// The pointers of key_from are relative to the elements that split selects.
	sameFields := slices.Equal(have.KeyFrom, want.KeyFrom) && (len(want.KeyFrom) == 0 || have.Split == want.Split)
	return have.Order != spec.OrderKey || !sameFields || inboundKey(have) != inboundKey(want)
}

func inboundKey(c *spec.Channel) spec.Selector {
	if c.Inbound == nil {
		return spec.Selector{}
	}
	return c.Inbound.Key
}

// barriersFor returns the barriers that a change of c to want sets, by the name of the emitter that waits. It changes nothing.
func (c *channel) barriersFor(want *spec.Channel) map[string][]barrier {
	if want.Order == spec.OrderNone {
		return nil
	}

	predecessors := c.awaitedBySuccessors(want)
	all := map[string][]barrier{}
	for _, w := range want.Emitters {
		e := c.emitterNamed(w.Name)
		if e != nil && e.pending() > 0 && changesKeys(&c.spec, want) {
			all[w.Name] = []barrier{{after: c.seq, awaited: e.index, serial: c.spec.Order == spec.OrderTotal}}
		}

		if succeeds := !w.Draining && (e == nil || e.spec.Draining); succeeds {
			all[w.Name] = append(all[w.Name], predecessors...)
		}
	}
	return all
}

// awaitedBySuccessors returns the barriers of an emitter that begins to get events with a change of c to want. It waits for the
// backlogs of the emitters that stop getting them, and for whatever those are waiting for, because a purge, an expiry or a
// filter can finish a backlog that is still behind a barrier.
func (c *channel) awaitedBySuccessors(want *spec.Channel) (all []barrier) {
	draining := map[uint64]bool{} // has the emitters that stay, by creation index
	for _, w := range want.Emitters {
		if e := c.emitterNamed(w.Name); e != nil {
			draining[e.index] = w.Draining
		}
	}

	add := func(b barrier) {
		if _, stays := draining[b.awaited]; stays && !slices.Contains(all, b) {
			all = append(all, b)
		}
	}
	for _, e := range c.emitters {
		drains, stays := draining[e.index]
		if e.spec.Draining || (stays && !drains) {
			continue
		}

		if e.pending() > 0 {
			add(barrier{after: c.seq, awaited: e.index})
		}
		for _, b := range e.openBarriers() {
			if b.awaited != e.index {
				add(b)
			}
		}
	}
	return all
}

// setBarriers follows a change of c's spec. added is the result of barriersFor from before that change.
func (s *state) setBarriers(c *channel, added map[string][]barrier) {
	if s.feature < secondLevel {
		return
	}

	for _, e := range c.emitters {
		if len(e.barriers)+len(added[e.name]) == 0 {
			continue
		}

		// A batch must not have events from both sides.
		s.cutOpen(e)
		e.barriers = append(e.openBarriers(), added[e.name]...)
		if c.spec.Order == spec.OrderNone {
			e.barriers = nil
		}
		s.markDirty(e.rowEmitter)
	}
}

func (e *emitter) openBarriers() (open []barrier) {
	for _, b := range e.barriers {
		if awaited := e.ch.emitter(b.awaited); awaited != nil && awaited.low < b.after {
			open = append(open, b)
		}
	}
	return open
}

func (c *channel) describeBarrier(waiting string, b barrier) Barrier {
	awaited := c.emitter(b.awaited)
	return Barrier{Emitter: waiting, After: b.after, Awaited: awaited.name, AwaitedRef: awaited.ref()}
}

// Barriers returns the barriers that the emitter has not passed yet, in the order in which they were set.
func (m *Machine) Barriers(ref delivery.EmitterRef) (all []Barrier) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return nil
	}

	for _, b := range e.openBarriers() {
		all = append(all, e.ch.describeBarrier(e.name, b))
	}
	return all
}

// BarriersFor returns the barriers that would hold new events if want were applied now, whatever the feature level.
func (m *Machine) BarriersFor(want *spec.Channel) (all []Barrier) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.names[want.Name]
	if c == nil {
		return nil
	}

	added := c.barriersFor(want)
	for _, w := range want.Emitters {
		for _, b := range added[w.Name] {
			if !w.Draining || b.serial {
				all = append(all, c.describeBarrier(w.Name, b))
			}
		}
	}
	return all
}

// SetsBarriers reports whether the cluster has the feature level from which changes set barriers.
func (m *Machine) SetsBarriers() bool { return m.Feature() >= secondLevel }

// SendsUpTo returns the highest sequence number at which a batch may begin if the emitter is to send it now. Read it after the
// batches, because a barrier is set before there is any batch behind it. Changed signals when it may have risen.
func (m *Machine) SendsUpTo(ref delivery.EmitterRef) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	last := uint64(math.MaxUint64)
	e := m.mu.emitter(ref)
	if e == nil {
		return last
	}

	for _, b := range e.openBarriers() {
		last = min(last, b.after)
		if b.serial && b.awaited == e.index {
			last = min(last, e.low+1)
		}
	}
	return last
}

// SerialKey stands in for the order key of an event that was accepted under a total order without one, once the channel is
// ordered by keys. Otherwise the event would be in no lane, so a failure wouldn't park it, and later events would overtake it.
const SerialKey = 1

// SerialUpTo returns the last of the emitter's events that may need SerialKey, or 0. It doesn't fall below a pending one.
func (m *Machine) SerialUpTo(ref delivery.EmitterRef) (last uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return 0
	}

	for _, b := range e.barriers {
		if b.serial && b.awaited == e.index {
			last = max(last, b.after)
		}
	}
	return last
}

// OrderKeyFor returns the order key under which e sends the event seq. That is stored, the key in its envelope, unless the event
// needs SerialKey.
func (m *Machine) OrderKeyFor(e *EmitterInfo, seq, stored uint64) uint64 {
	if stored == 0 && e.Order == spec.OrderKey && seq <= m.SerialUpTo(e.EmitterRef) {
		return SerialKey
	}
	return stored
}

// appendBarriers appends | count n | { after n, awaited n, serial b } |.
func appendBarriers(dst []byte, all []barrier) []byte {
	dst = wire.AppendUint(dst, uint64(len(all)))
	for _, b := range all {
		dst = wire.AppendBool(wire.AppendUint(wire.AppendUint(dst, b.after), b.awaited), b.serial)
	}
	return dst
}

func readBarriers(r *wire.Reader) (all []barrier) {
	const shortest = 3 // bytes
	for range r.Count(shortest) {
		all = append(all, barrier{after: r.Uint(), awaited: r.Uint(), serial: r.Bool()})
	}
	if len(all) == 0 {
		r.Fail("an empty list of barriers")
	}
	return all
}

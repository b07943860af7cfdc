package fsm

import (
	"bytes"
	"slices"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Each read sees the state at a single applied index, but two reads may see different ones. Results are
// copies, except for specs, which callers must not modify.

// ChannelInfo describes a channel.
type ChannelInfo struct {
	Name       string
	Index      uint64 // creation index
	Version    uint64 // of the spec
	Spec       spec.Channel
	Accepted   uint64
	Duplicates uint64
	Poisoned   uint64 // included in Accepted
	Bytes      uint64 // uncompressed, of all accepted events
	Seq        uint64 // sequence number of the last accepted event

	DedupKeys   uint64
	DedupWindow int64   // effective window in nanoseconds, at most the declared one
	DedupBytes  uint64  // memory used by the ids on each node
	DedupFull   float64 // used fraction of the channel's id limit; at 1, on_full applies
}

// DedupInfo is the memory of the ids of all channels, in bytes.
type DedupInfo struct {
	Bytes    uint64
	Refusing uint64 // the part used by channels with on_full: refuse
	Bound    uint64 // 0 before the cluster has one
}

// Dedup returns the memory use and limit for the ids of all channels.
func (m *Machine) Dedup() DedupInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return DedupInfo{Bytes: m.mu.remembered.bytes, Refusing: m.mu.remembered.refusing, Bound: m.mu.dedupBound}
}

// EmitterInfo describes an emitter.
type EmitterInfo struct {
	Channel string
	delivery.EmitterRef
	ChannelVersion        uint64
	Emitter               string
	Spec                  spec.Emitter
	Semantics             spec.Semantics
	Order                 spec.Order
	OnKeyFailure          string
	Retention             spec.Retention
	GivesUpBacklog        bool // see spec.Channel.GivesUpBacklog
	Owner                 string
	NextOwner             string // the target of a pending handover, or ""
	Epoch                 uint64
	Paused                bool
	StartSeq              uint64 // its deliveries are the sequence numbers above it
	LowWater              uint64 // every delivery up to it is resolved
	CutSeq                uint64 // every delivery up to it is in a closed batch
	DecidedSeq            uint64 // no delivery up to it waits for the filter
	Filtered              uint64
	NextSeq               uint64 // the next event's
	Pending, Dead, Poison uint64
	UnresolvedBytes       uint64 // estimated uncompressed size of the pending deliveries
}

// LedgerRow is the balance of one emitter (P3): Accepted = the sum of all the others.
type LedgerRow struct {
	Emitter                                                               string
	EmitterIndex                                                          uint64
	Accepted, Delivered, Filtered, Dead, Poison, Discarded, Lost, Pending uint64
	Removed                                                               bool // no longer in the spec; its last balance
}

// Balanced reports whether the row balances.
func (l LedgerRow) Balanced() bool {
	return l.Accepted == l.Delivered+l.Filtered+l.Dead+l.Poison+l.Discarded+l.Lost+l.Pending
}

// Point maps a sequence number to the log: Seq is the channel's first accepted event in entry Index.
type Point struct{ Seq, Index uint64 }

// RingHash is the hash of the state before the first command at or past K*4096; Index is the entry applied
// last before it.
type RingHash struct {
	K, Index uint64
	Hash     string
}

// Found is an event in the dedup window.
type Found struct {
	ChannelIndex uint64
	Position     event.Position
	Seq          uint64
}

// SourceOffset is one source offset of a channel.
type SourceOffset struct {
	Source, Partition string
	Offset            event.SourceOffset
}

// Applied returns the index and term of the last applied entry.
func (m *Machine) Applied() (index, term uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.index, m.mu.term
}

// OwnersIndex returns an index that covers every ownership change applied here. It is the index of the last
// change, or the index at which the state was loaded.
func (m *Machine) OwnersIndex() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.owners
}

// Stamp returns the stamp of the last applied entry; it never goes back.
func (m *Machine) Stamp() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.stamp
}

// Err returns the fatal error that stopped the machine, if any.
func (m *Machine) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.err
}

// Changed returns a channel that is closed once the next entry is applied. To avoid missing a change, call it
// before reading the state.
func (m *Machine) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.changed == nil {
		m.mu.changed = make(chan struct{})
	}
	return m.mu.changed
}

// ClusterName returns the name given by ClusterInit.
func (m *Machine) ClusterName() string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.cluster.name
}

// HashKey returns the cluster's key of dedup hashes; false before ClusterInit was applied.
func (m *Machine) HashKey() (event.HashKey, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.cluster.key, m.mu.cluster.set
}

// Feature returns the feature level of the cluster.
func (m *Machine) Feature() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.feature
}

// Floor returns the lowest index that is still needed; the applied index + 1 when none is. It never goes down.
func (m *Machine) Floor() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.floor()
}

// Horizon returns the lowest index that may be read, at or below Floor. It never goes down and is the same on
// every node.
func (m *Machine) Horizon() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.horizon
}

// Hashes returns the ring of state hashes, ascending.
func (m *Machine) Hashes() []RingHash {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Clone(m.mu.hashes)
}

// Channel finds a channel by name.
func (m *Machine) Channel(name string) (ChannelInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.names[name]
	if c == nil {
		return ChannelInfo{}, false
	}
	return m.mu.info(c), true
}

// ChannelByIndex finds a channel by creation index.
func (m *Machine) ChannelByIndex(index uint64) (ChannelInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.channels[index]
	if c == nil {
		return ChannelInfo{}, false
	}
	return m.mu.info(c), true
}

// Channels returns all channels, sorted by name.
func (m *Machine) Channels() []ChannelInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()
	all := make([]ChannelInfo, 0, len(m.mu.order))
	for _, c := range m.mu.byName() {
		all = append(all, m.mu.info(c))
	}
	return all
}

func (s *state) info(c *channel) ChannelInfo {
	info := ChannelInfo{
		Name: c.spec.Name, Index: c.index, Version: c.version, Spec: c.spec, Accepted: c.seq, Duplicates: c.duplicates,
		Poisoned: c.poisoned, Bytes: c.bytes, Seq: c.seq, DedupKeys: c.dedup.keys, DedupWindow: int64(c.spec.Dedup.Window),
		DedupBytes: c.held.bytes, DedupFull: s.dedupFull(c),
	}
	if c.dedup.shortened > 0 { // older keys were dropped, by a limit or an earlier, shorter window
		info.DedupWindow = min(info.DedupWindow, s.stamp-c.dedup.shortened)
	}
	return info
}

func (s *state) dedupFull(c *channel) (full float64) {
	if most := c.spec.Dedup.MaxKeys; most > 0 {
		full = float64(c.dedup.keys) / float64(most)
	}
	if s.dedupBound > 0 && c.held.refuse {
		full = max(full, float64(c.held.bytes)/float64(max(s.refusingLimit(c), 1)))
	}
	return min(full, 1)
}

// Emitters returns all emitters, sorted by channel name and then in spec order.
func (m *Machine) Emitters() []EmitterInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var all []EmitterInfo
	for _, c := range m.mu.byName() {
		for _, e := range c.emitters {
			all = append(all, e.info())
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
	return e.info(), true
}

func (e *emitter) info() EmitterInfo {
	c := e.ch
	return EmitterInfo{
		Channel: c.spec.Name, EmitterRef: e.ref(), ChannelVersion: c.version, Emitter: e.name, Retention: c.spec.Retention,
		Spec: e.spec, Semantics: c.spec.Semantics, Order: c.spec.Order, OnKeyFailure: c.spec.OnKeyFailure, Owner: e.owner, NextOwner: e.nextOwner,
		Epoch: e.epoch, Paused: e.paused, StartSeq: e.start, LowWater: e.low, CutSeq: e.cut, NextSeq: c.seq + 1,
		DecidedSeq: e.lastDecided(), Filtered: e.routing.filtered, GivesUpBacklog: c.spec.GivesUpBacklog(),
		Pending: e.pending(), Dead: e.dead, Poison: e.poison, UnresolvedBytes: e.unresolvedBytes(),
	}
}

// Batches returns, in order, up to limit closed, unresolved batches that end at or after fromSeq.
// It leaves out those that wait for the filter.
func (m *Machine) Batches(ref delivery.EmitterRef, fromSeq uint64, limit int) []Batch {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e == nil || limit <= 0 || e.low >= e.cut {
		return nil
	}
	if e.routes() {
		return e.decidedBatches(fromSeq, limit)
	}
	var all []Batch
	for seq, gap := e.nextUnresolved(fromSeq, e.cut), true; gap && len(all) < limit; {
		gap = false // jump over resolved deliveries, because millions may follow a stuck one
		e.batches.each(seq, func(r Batch) bool {
			all = append(all, r)
			seq = e.nextUnresolved(r.Last+1, e.cut)
			gap = seq > r.Last+1
			return !gap && len(all) < limit
		})
	}
	return all
}

// BatchOf returns the closed batch containing seq. Resolved batches are eventually forgotten.
func (m *Machine) BatchOf(ref delivery.EmitterRef, seq uint64) (Batch, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e == nil {
		return Batch{}, false
	}
	return e.batches.find(seq)
}

// Point returns the greatest known point at or below seq. For a pending delivery it lies at or above the floor.
func (m *Machine) Point(channelIndex, seq uint64) (Point, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.channels[channelIndex]
	if c == nil {
		return Point{}, false
	}
	p, ok := c.pointAt(seq)
	return Point{Seq: p.seq, Index: p.index}, ok
}

// Resolved reports whether a delivery is delivered, filtered, dead, poison, lost or discarded. It is also true for an
// unknown emitter, and for events before the emitter's start.
func (m *Machine) Resolved(ref delivery.EmitterRef, seq uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	return e == nil || e.has(seq)
}

// AllResolved reports whether Resolved is true for all of first..last.
func (m *Machine) AllResolved(ref delivery.EmitterRef, first, last uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	return e == nil || e.hasAll(first, last)
}

// ResolvedOf returns the resolved sequence numbers in first..last, ascending. See Resolved.
func (m *Machine) ResolvedOf(ref delivery.EmitterRef, first, last uint64) (all []uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return resolvedOf(m.mu.emitter(ref), first, last)
}

func resolvedOf(e *emitter, first, last uint64) (all []uint64) {
	if e != nil && e.low < first && e.count == 0 {
		return nil
	}
	for seq := first; seq <= last; seq++ {
		if e == nil || e.has(seq) {
			all = append(all, seq)
		}
	}
	return all
}

// Retry returns the retry state of the batch containing first.
func (m *Machine) Retry(ref delivery.EmitterRef, first uint64) (RetryInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.mu.emitter(ref)
	if e == nil || len(e.retries) == 0 {
		return RetryInfo{}, false
	}
	found, ok := e.batches.find(first)
	if !ok {
		return RetryInfo{}, false
	}
	t := e.retries[found.First]
	if t == nil {
		return RetryInfo{}, false
	}
	return t.RetryInfo, true
}

// TickDue reports whether any open batch is overdue at stamp, or an emitter has drained.
// The leader then proposes a Tick.
func (m *Machine) TickDue(stamp int64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.due(stamp) || e.drained(m.mu.state) {
				return true
			}
		}
	}
	return false
}

// Rejects returns an entry's rejected events. It returns false if it has none or is below the horizon.
func (m *Machine) Rejects(index uint64) (EntryRejects, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r := m.mu.rejects[index]
	if r == nil {
		return EntryRejects{}, false
	}
	return EntryRejects{refused: slices.Clone(r.refused), bits: slices.Clone(r.bits)}, true
}

// Offset returns a source offset, or false if none was committed.
func (m *Machine) Offset(channel, source, partition string) (event.SourceOffset, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.names[channel]
	if c == nil {
		return event.SourceOffset{}, false
	}
	o := c.offsets[offsetID{source, partition}]
	if o == nil {
		return event.SourceOffset{}, false
	}
	return o.value, true
}

// Offsets returns the source offsets of a channel, sorted by source and partition.
func (m *Machine) Offsets(channel string) []SourceOffset {
	all := m.OffsetsView(channel).Offsets
	slices.SortFunc(all, func(a, b SourceOffset) int {
		return compareOffsets(offsetID{a.Source, a.Partition}, offsetID{b.Source, b.Partition})
	})
	return all
}

// Lookup finds events in the dedup window by event.IDHashOf, oldest first. Hashes can collide, so the caller
// must compare the ids.
func (m *Machine) Lookup(idHash uint64) []Found {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var all []Found
	for _, c := range m.mu.order {
		for _, chunk := range c.dedup.chunks {
			for i, id := range chunk.ids {
				if id == idHash {
					at := chunk.at(i)
					all = append(all, Found{ChannelIndex: c.index, Position: at.position, Seq: at.seq})
				}
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Found) int { return a.Position.Compare(b.Position) })
	return all
}

// byName returns the channels sorted by name.
func (s *state) byName() []*channel {
	all := slices.Clone(s.order)
	slices.SortFunc(all, func(a, b *channel) int {
		return compareOffsets(offsetID{source: a.spec.Name}, offsetID{source: b.spec.Name})
	})
	return all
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
	return e.info(), true
}

// ChannelIs returns the named channel if it already has exactly this canonical spec.
func (m *Machine) ChannelIs(name string, canonical []byte) (ChannelInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	c := m.mu.names[name]
	if c == nil || !bytes.Equal(c.canonical, canonical) {
		return ChannelInfo{}, false
	}
	return m.mu.info(c), true
}

package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"penstock/fsm/internal/wire"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// channel is the complete state of one channel.
type channel struct {
	index     uint64 // creation index
	version   uint64
	canonical []byte // of the spec
	spec      spec.Channel

	seq        uint64 // sequence number of the last accepted event
	duplicates uint64
	poisoned   uint64 // accepted events that no emitter can deliver
	bytes      uint64 // uncompressed, of all accepted events
	lastStamp  int64  // of the entry of the last accepted event

	emitters []*emitter // in the order of the spec
	points   points
	dedup    dedup
	dedupUse dedupCount
	carried  carried
	offsets  map[offsetID]*offset
	guards   map[offsetID]offsetGuard
	retired  []LedgerRow // of removed emitters, oldest first
	restore  Restore

	formerDefaults FormerDefaults
	preserved      []preservedRun
	marks          []markRun // replaced, never modified, because Marks shares it

	// entry is the entry being applied, and entryPoint locates its first event for this channel. Both are
	// scratch values outside the replicated state.
	entry      uint64
	entryPoint point

	// These fields are also outside the replicated state.
	offsetEdits uint64
	written     written
	active      bool // whether the channel is in state.active

	changed, accepted, batchesChanged loop.Signal // see signals.go

	rowSpec, rowTally, rowGenerations, rowRetired string
}

func newChannel(index uint64) *channel {
	return &channel{
		index:          index,
		offsets:        map[offsetID]*offset{},
		guards:         map[offsetID]offsetGuard{},
		dedup:          newDedup(),
		rowSpec:        rowKey(tableChannel, index),
		rowTally:       rowKey(tableTally, index),
		rowGenerations: rowKey(tableGenerations, index),
		rowRetired:     rowKey(tableRetired, index),
	}
}

func (c *channel) emitter(index uint64) *emitter {
	for _, e := range c.emitters {
		if e.index == index {
			return e
		}
	}
	return nil
}

func (c *channel) emitterNamed(name string) *emitter {
	for _, e := range c.emitters {
		if e.name == name {
			return e
		}
	}
	return nil
}

// byIndex returns the emitters sorted by creation index.
func (c *channel) byIndex() []*emitter {
	all := slices.Clone(c.emitters)
	slices.SortFunc(all, func(a, b *emitter) int { return cmp.Compare(a.index, b.index) })
	return all
}

func (s *state) insertChannel(c *channel) {
	s.channels[c.index] = c
	s.names[c.spec.Name] = c
	s.order = insertByIndex(s.order, c)

	at, _ := slices.BinarySearchFunc(s.byName, c.spec.Name, func(c *channel, name string) int { return cmp.Compare(c.spec.Name, name) })
	s.byName = slices.Insert(s.byName, at, c)
}

func (s *state) removeChannel(c *channel) {
	delete(s.channels, c.index)
	delete(s.names, c.spec.Name)

	same := func(o *channel) bool { return o == c }
	s.order = slices.DeleteFunc(s.order, same)
	s.byName = slices.DeleteFunc(s.byName, same)
	s.active = slices.DeleteFunc(s.active, same)
}

// appendChannel encodes the spec of a channel, and the names of its emitters.
//
//	key    channel
//	value  version n, canonical spec s, count n, { emitter n, name s } in spec order
func appendChannel(dst []byte, s *state, id rowID) ([]byte, bool) {
	c := s.channels[id.nums[0]]
	if c == nil {
		return dst, false
	}

	dst = wire.AppendBytes(wire.AppendUint(dst, c.version), c.canonical)
	dst = wire.AppendUint(dst, uint64(len(c.emitters)))
	for _, e := range c.emitters {
		dst = wire.AppendString(wire.AppendUint(dst, e.index), e.name)
	}
	return dst, true
}

func readChannel(s *state, id rowID, r *wire.Reader) {
	c := newChannel(id.nums[0])
	c.version = r.Uint()
	c.canonical = bytes.Clone(r.Bytes())

	var err error
	if c.spec, err = spec.ParseJSON(c.canonical); err != nil {
		r.Fail("spec: %v", err)
		return
	}

	for range r.Count(2) {
		e := newEmitter(c, r.Uint(), r.String(1024))
		i := slices.IndexFunc(c.spec.Emitters, func(x spec.Emitter) bool { return x.Name == e.name })
		if i < 0 {
			r.Fail("emitter %q is not in the spec", e.name)
			return
		}
		s.setSpec(e, &c.spec.Emitters[i])
		c.emitters = append(c.emitters, e)
	}

	s.insertChannel(c)
}

// appendTally encodes a channel's tally, which is the row with its running counters. It is separate from the row with the
// spec, so that accepting events doesn't rewrite the spec.
//
//	key    channel
//	value  seq n, duplicates n, poisoned n, bytes n, last stamp z, entry deltas of the last stretch s; if set: the restore
func appendTally(dst []byte, c *channel, _ rowID) ([]byte, bool) {
	dst = wire.AppendUint(wire.AppendUint(dst, c.seq), c.duplicates)
	dst = wire.AppendUint(wire.AppendUint(dst, c.poisoned), c.bytes)
	dst = wire.AppendInt(dst, c.lastStamp)
	dst = wire.AppendBytes(dst, c.points.open)
	return c.restore.append(dst), true
}

func readTally(_ *state, c *channel, _ rowID, r *wire.Reader) {
	c.seq = r.Uint()
	c.duplicates = r.Uint()
	c.poisoned = r.Uint()
	c.bytes = r.Uint()
	c.lastStamp = r.Int()
	c.points.open = readEntryDeltas(r)
	c.restore = readRestore(r)
}

// ChannelInfo describes a channel.
type ChannelInfo struct {
	Name    string
	Index   uint64 // creation index
	Version uint64 // of the spec
	Spec    spec.Channel

	Accepted   uint64
	Duplicates uint64
	Poisoned   uint64 // included in Accepted
	Bytes      uint64 // uncompressed, of all accepted events
	Seq        uint64 // sequence number of the last accepted event
	LastStamp  int64  // of the last accepted event; 0 without one
	Restore    Restore

	FormerDefaults FormerDefaults

	DedupKeys   uint64
	DedupWindow int64   // effective window in nanoseconds, at most the declared one
	DedupBytes  uint64  // memory used by the ids on each node
	DedupFull   float64 // used fraction of the channel's id limit; at 1, on_full applies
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

// Channels returns all channels, sorted by name.
func (m *Machine) Channels() []ChannelInfo {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all := make([]ChannelInfo, 0, len(m.mu.order))
	for _, c := range m.mu.byName {
		all = append(all, m.mu.info(c))
	}
	return all
}

// ChannelsWithIDs returns the channels that remember ids, or have dropped some early, in the order of their creation.
func (m *Machine) ChannelsWithIDs() (all []ChannelInfo) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		if c.dedup.keys > 0 || c.dedup.shortened > 0 {
			all = append(all, m.mu.info(c))
		}
	}
	return all
}

func (s *state) info(c *channel) ChannelInfo {
	info := ChannelInfo{
		Name:        c.spec.Name,
		Index:       c.index,
		Version:     c.version,
		Spec:        c.spec,
		Accepted:    c.seq,
		Duplicates:  c.duplicates,
		Poisoned:    c.poisoned,
		Bytes:       c.bytes,
		Seq:         c.seq,
		DedupKeys:   c.dedup.keys,
		DedupWindow: int64(c.spec.Dedup.Window),
		DedupBytes:  c.dedupUse.bytes,
		DedupFull:   s.dedupFull(c),
		LastStamp:   c.lastStamp,
		Restore:     c.restore,

		FormerDefaults: c.formerDefaults,
	}

	// The effective window is shorter if older keys were dropped, whether by a limit or under an earlier spec.
	if c.dedup.shortened > 0 {
		info.DedupWindow = min(info.DedupWindow, int64(s.calendar.Elapsed(c.dedup.shortened, s.stamp)))
	}
	return info
}

// AcceptedBytes returns a counter of the uncompressed bytes of accepted events. Only its rise has a meaning, and a
// restore may lower it.
func (m *Machine) AcceptedBytes() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.acceptedBytes
}

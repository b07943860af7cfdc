package fsm

import (
	"bytes"
	"encoding/json"
	"slices"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// maxSources bounds the sources of a cluster, removed ones included. It must never change.
const maxSources = 1024

// source is the state of a plugin that reads events into a channel. Its offsets are those of the channel under the
// source's name. A removed source stays until its owner has cleaned up upstream, so it can outlive its channel.
type source struct {
	placement
	index        uint64 // creation index
	channel      string
	channelIndex uint64
	active       bool // false once the source is removed
	removedAt    int64
	revision     uint64 // rises with each change of the spec, with the removal, and when a gap is found or decided
	canonical    []byte // its part of the channel's canonical spec
	spec         spec.Source
	progress     SourceProgress
	gap          Gap
}

// SourceProgress is the result of all committed requests of a source.
type SourceProgress struct {
	LastRequest uint64 // the value for command.SourceRequest.After
	LastStamp   int64  // of that request, or 0
	Checkpoint  []byte // shared; nobody may modify it

	Accepted, Duplicates, Poisoned uint64
}

// ref names the source in Assign, Handover and EmitterPause. No channel has the index 0.
func (x *source) ref() delivery.EmitterRef { return delivery.EmitterRef{EmitterIndex: x.index} }

// sources holds all sources, by ascending creation index.
type sources []*source

func (all sources) find(match func(*source) bool) *source {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return nil
}

func (all sources) at(index uint64) *source {
	return all.find(func(x *source) bool { return x.index == index })
}

func (all sources) named(channel, name string) *source {
	return all.find(func(x *source) bool { return x.channel == channel && x.spec.Name == name })
}

// appendSource encodes a source without its progress.
//
//	key    source
//	value  channel name s, channel n, active b, removed at z, revision n, spec s, owner s, next owner s, epoch n,
//	       paused b
func appendSource(dst []byte, s *state, id rowID) ([]byte, bool) {
	x := s.sources.at(id.nums[0])
	if x == nil {
		return dst, false
	}

	dst = wire.AppendUint(wire.AppendString(dst, x.channel), x.channelIndex)
	dst = wire.AppendInt(wire.AppendBool(dst, x.active), x.removedAt)
	dst = wire.AppendBytes(wire.AppendUint(dst, x.revision), x.canonical)
	dst = wire.AppendString(wire.AppendString(dst, x.owner), x.nextOwner)
	return wire.AppendBool(wire.AppendUint(dst, x.epoch), x.paused), true
}

func readSource(s *state, id rowID, r *wire.Reader) {
	x := &source{
		index:        id.nums[0],
		channel:      r.String(1024),
		channelIndex: r.Uint(),
		active:       r.Bool(),
		removedAt:    r.Int(),
		revision:     r.Uint(),
		canonical:    bytes.Clone(r.Bytes()),
		placement:    placement{owner: r.String(1024), nextOwner: r.String(1024), epoch: r.Uint(), paused: r.Bool()},
	}
	s.sources = append(s.sources, x)

	if err := json.Unmarshal(x.canonical, &x.spec); err != nil {
		r.Fail("spec: %v", err)
	}
}

// appendSourceProgress encodes a source's progress.
//
//	key    source
//	value  last request n, stamp z, checkpoint s, accepted n, duplicates n, poisoned n
func appendSourceProgress(dst []byte, s *state, id rowID) ([]byte, bool) {
	x := s.sources.at(id.nums[0])
	if x == nil {
		return dst, false
	}

	p := &x.progress
	dst = wire.AppendBytes(wire.AppendInt(wire.AppendUint(dst, p.LastRequest), p.LastStamp), p.Checkpoint)
	return wire.AppendUint(wire.AppendUint(wire.AppendUint(dst, p.Accepted), p.Duplicates), p.Poisoned), true
}

func readSourceProgress(s *state, id rowID, r *wire.Reader) {
	x := s.sources.at(id.nums[0])
	if x == nil {
		r.Fail("the source is missing")
		return
	}

	x.progress = SourceProgress{
		LastRequest: r.Uint(),
		LastStamp:   r.Int(),
		Checkpoint:  bytes.Clone(r.Bytes()),
		Accepted:    r.Uint(),
		Duplicates:  r.Uint(),
		Poisoned:    r.Uint(),
	}
}

// SourceInfo describes a source.
type SourceInfo struct {
	Ownership
	SourceProgress
	Index        uint64 // creation index
	ChannelIndex uint64
	Revision     uint64 // rises with each change of Spec or Removed, and when a gap is found or decided
	Spec         spec.Source
	Gap          Gap
	Removed      bool  // only the cleanup upstream remains
	RemovedAt    int64 // a stamp
}

// Sources returns all sources, removed ones included, oldest first.
func (m *Machine) Sources() (all []SourceInfo) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, x := range m.mu.sources {
		all = append(all, x.info(m.mu.state))
	}
	return all
}

// Source finds a source by creation index.
func (m *Machine) Source(index uint64) (SourceInfo, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	x := m.mu.sources.at(index)
	if x == nil {
		return SourceInfo{}, false
	}
	return x.info(m.mu.state), true
}

// ResumePoint returns a source and its offsets as of the same request. It reports false for a removed source.
func (m *Machine) ResumePoint(index uint64) (SourceInfo, []command.PartitionOffset, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	x := m.mu.sources.at(index)
	if x == nil || !x.active {
		return SourceInfo{}, nil, false
	}
	return x.info(m.mu.state), m.mu.channels[x.channelIndex].offsetsOf(x.spec.Name), true
}

func (x *source) info(s *state) SourceInfo {
	return SourceInfo{
		Ownership:      x.ownership(s),
		SourceProgress: x.progress,
		Index:          x.index,
		ChannelIndex:   x.channelIndex,
		Revision:       x.revision,
		Spec:           x.spec,
		Gap:            x.gap,
		Removed:        !x.active,
		RemovedAt:      x.removedAt,
	}
}

package fsm

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// A source offset says how far a source or a producer has read in one partition of its input, so that it can resume there
// after a crash. Saving the offset apart from the events would leave a moment at which only one of them is durable. If
// the offset came first, a crash would skip records, and if it came second, a crash would repeat them.
//
// The offset therefore travels in the same command as its events: a producer's in the request's header (takeRequest), and
// a source's beside the request (applySourceRequest). Applying the command materializes the offset, which means merging
// it into the channel's map of current values. A rejected request changes no offset, but one that holds only duplicates
// does, because its events were accepted before. An offset says nothing about what has been delivered.
//
// The map is recovered like the rest of the state, from the checkpoint and the entries after it, so an offset outlives
// the entry that brought it. Offsets published elsewhere, as in DynamoDB, are only copies (node/ingest/offsets).
//
// Invariant: an offset never decreases (I7). Merging takes the maximum of each field, so a late or repeated request
// cannot move it back. sources_rules.go sets the start offsets of a new source, and deletes the offsets of a removed one.
// After a restore or a recovery, offsetguard.go decides whether a producer's offset is merged.

// offsetID names one source offset of a channel.
type offsetID struct{ source, partition string }

type offset struct {
	value event.SourceOffset
	row   string
}

func compareOffsets(a, b offsetID) int {
	return cmp.Or(strings.Compare(a.source, b.source), strings.Compare(a.partition, b.partition))
}

// mergeOffset commits a source offset (I7: it never goes down). The caller has checked the bound on partitions.
func (s *state) mergeOffset(c *channel, o *event.Offset) {
	id := offsetID{o.Source, o.Partition}
	have := c.offsets[id]
	if have == nil {
		have = &offset{value: o.SourceOffset, row: offsetRow(tableOffset, c.index, id)}
		c.offsets[id] = have
	}

	have.value = have.value.Merge(o.SourceOffset)
	c.offsetEdits++
	s.markDirty(have.row)
}

// offsetsOf returns the offsets of one source, sorted by partition.
func (c *channel) offsetsOf(source string) (all []command.PartitionOffset) {
	for id, o := range c.offsets {
		if id.source == source {
			all = append(all, command.PartitionOffset{Partition: id.partition, SourceOffset: o.value})
		}
	}

	slices.SortFunc(all, func(a, b command.PartitionOffset) int { return strings.Compare(a.Partition, b.Partition) })
	return all
}

func offsetRow(t table, channelIndex uint64, id offsetID) string {
	b := binary.BigEndian.AppendUint64([]byte{byte(t)}, channelIndex)
	return string(wire.AppendString(wire.AppendString(b, id.source), id.partition))
}

func parseOffsetID(key string) (offsetID, error) {
	r := wire.NewReader([]byte(key[8:]))
	id := offsetID{r.String(1 << 20), r.String(1 << 20)}
	return id, r.Done()
}

// appendOffset encodes a source offset.
//
//	key    channel, source and partition, each s in the key
//	value  24 bytes, event.SourceOffset
func appendOffset(dst []byte, c *channel, id rowID) ([]byte, bool) {
	key, err := parseOffsetID(id.key)
	o := c.offsets[key]
	if err != nil || o == nil {
		return dst, false
	}
	return o.value.Append(dst), true
}

func readOffset(_ *state, c *channel, id rowID, r *wire.Reader) {
	key, err := parseOffsetID(id.key)
	if err != nil {
		r.Fail("key: %v", err)
		return
	}

	value, err := event.DecodeSourceOffset(r.Rest())
	if err != nil {
		r.Fail("%v", err)
		return
	}

	c.offsets[key] = &offset{value: value, row: id.row}
}

func markOffsetsDirty(s *state, c *channel, _ table) {
	for _, o := range c.offsets {
		s.markDirty(o.row)
	}
}

// SourceOffset is one source offset of a channel.
type SourceOffset struct {
	Source, Partition string
	Offset            event.SourceOffset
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

// OffsetsVersion changes whenever the offsets of a channel may have changed. It is zero for a missing channel. Versions
// are local: compare only those of one Machine, with no Restore in between.
type OffsetsVersion struct{ ChannelIndex, Edits uint64 }

// OffsetsView holds the offsets of a channel after one entry. All nodes have the same offsets at the same index.
type OffsetsView struct {
	Index   uint64
	Stamp   int64
	Version OffsetsVersion
	Offsets []SourceOffset // in no order
}

// OffsetsVersions returns the version of each channel, by name.
func (m *Machine) OffsetsVersions() map[string]OffsetsVersion {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all := make(map[string]OffsetsVersion, len(m.mu.names))
	for name, c := range m.mu.names {
		all[name] = OffsetsVersion{c.index, c.offsetEdits}
	}
	return all
}

// OffsetsView returns a copy of a channel's offsets. A missing channel has none.
func (m *Machine) OffsetsView(channel string) OffsetsView {
	m.mu.RLock()
	defer m.mu.RUnlock()

	v := OffsetsView{Index: m.mu.index, Stamp: m.mu.stamp}
	c := m.mu.names[channel]
	if c == nil {
		return v
	}

	v.Version = OffsetsVersion{c.index, c.offsetEdits}
	v.Offsets = make([]SourceOffset, 0, len(c.offsets))
	for id, o := range c.offsets {
		v.Offsets = append(v.Offsets, SourceOffset{Source: id.source, Partition: id.partition, Offset: o.value})
	}
	return v
}

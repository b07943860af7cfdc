package fsm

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
	v.Version, v.Offsets = OffsetsVersion{c.index, c.offsetEdits}, make([]SourceOffset, 0, len(c.offsets))
	for id, o := range c.offsets {
		v.Offsets = append(v.Offsets, SourceOffset{Source: id.source, Partition: id.partition, Offset: o.value})
	}
	return v
}

package fsm

import "bytes"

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

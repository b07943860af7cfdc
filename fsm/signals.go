package fsm

import "slices"

// Readers wait for a change instead of polling. Each method below returns a channel that the next such change closes,
// and so does a restore. To miss none, call the method before you read the state.

// Changed signals the next entry.
func (m *Machine) Changed() <-chan struct{} { return m.applied.Wait() }

// SetupChanged signals a change of a spec, an owner, a pause or the feature level, and an operator's act on a job.
// Events and their outcomes leave it alone.
func (m *Machine) SetupChanged() <-chan struct{} { return m.setup.Wait() }

// BatchesChanged signals that an emitter of the channel may have a new batch. The events of other channels leave it alone.
func (m *Machine) BatchesChanged(channelIndex uint64) <-chan struct{} {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if c := m.mu.channels[channelIndex]; c != nil {
		return c.batchesChanged.Wait()
	}
	return m.setup.Wait()
}

// OwnersWithWork returns the nodes to which the last entry has given a batch to send or to filter.
func (m *Machine) OwnersWithWork() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.entry.news.owners
}

// news is what an entry has changed for those who wait. It is outside the replicated state.
type news struct {
	setup    bool
	channels []*channel // with new batches; may have duplicates
	owners   []string   // of those batches
}

// work notes that e has a new batch, or new verdicts.
func (n *news) work(e *emitter) {
	if len(n.channels) == 0 || n.channels[len(n.channels)-1] != e.ch {
		n.channels = append(n.channels, e.ch)
	}
	if !e.paused && !slices.Contains(n.owners, e.owner) {
		n.owners = append(n.owners, e.owner)
	}
}

// announce wakes the readers. It needs no lock.
func (m *Machine) announce(n news) {
	m.applied.Fire()
	if n.setup {
		m.setup.Fire()
	}
	for _, c := range n.channels {
		c.batchesChanged.Fire()
	}
}

// everything is the news after a change of the setup, which may affect any channel.
func (s *state) everything() news { return news{setup: true, channels: slices.Clone(s.order)} }

package fsm

import (
	"maps"
	"slices"
	"sync"

	"penstock/internal/loop"
)

// Readers wait for a change instead of polling. Each method below returns a channel that the next such change closes,
// and so does a restore. To miss none, call the method before you read the state.

// Changed signals the next entry.
func (m *Machine) Changed() <-chan struct{} { return m.applied.Wait() }

// SetupChanged signals a change of a spec, an owner, a pause or the feature level, and an operator's action on a job.
// Events and their outcomes do not trigger it.
func (m *Machine) SetupChanged() <-chan struct{} { return m.setup.Wait() }

// ChannelChanged signals a change of one channel's setup, and a new dead letter in it.
func (m *Machine) ChannelChanged(channelIndex uint64) <-chan struct{} {
	return m.waitIn(channelIndex, func(c *channel) *loop.Signal { return &c.changed })
}

// EventsAccepted signals new events in the channel, even if they are in no batch yet.
func (m *Machine) EventsAccepted(channelIndex uint64) <-chan struct{} {
	return m.waitIn(channelIndex, func(c *channel) *loop.Signal { return &c.accepted })
}

// BatchesChanged signals that an emitter of the channel may have a new batch. Other channels do not trigger it.
func (m *Machine) BatchesChanged(channelIndex uint64) <-chan struct{} {
	return m.waitIn(channelIndex, func(c *channel) *loop.Signal { return &c.batchesChanged })
}

func (m *Machine) waitIn(channelIndex uint64, signal func(*channel) *loop.Signal) <-chan struct{} {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if c := m.mu.channels[channelIndex]; c != nil {
		return signal(c).Wait()
	}
	return m.setup.Wait()
}

// Watch collects the channels that have changed, so that its reader need not visit the others. It lasts as
// long as its Machine, and holds each channel once. It is safe for concurrent use.
type Watch struct {
	events bool // new events count as a change

	mu       sync.Mutex
	channels map[uint64]struct{}
}

// WatchSetup returns a watch that initially reports every existing channel as changed. SetupChanged signals the later
// changes.
func (m *Machine) WatchSetup() *Watch { return m.watch(&Watch{}) }

// WatchEvents is like WatchSetup, but also collects the channels with new events.
func (m *Machine) WatchEvents() *Watch { return m.watch(&Watch{events: true}) }

func (m *Machine) watch(w *Watch) *Watch {
	m.mu.Lock()
	defer m.mu.Unlock()

	w.add(m.mu.order)
	m.mu.watches = append(m.mu.watches, w)
	return w
}

// Take returns the creation indexes of the channels that have changed since the last call, ascending. They include
// deleted channels.
func (w *Watch) Take() []uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()

	changed := slices.Sorted(maps.Keys(w.channels))
	w.channels = nil
	return changed
}

func (w *Watch) add(channels []*channel) {
	if len(channels) == 0 {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.channels == nil {
		w.channels = map[uint64]struct{}{}
	}
	for _, c := range channels {
		w.channels[c.index] = struct{}{}
	}
}

func (m *Machine) noteLocked(n news) {
	for _, w := range m.mu.watches {
		w.add(n.setups)
		if w.events {
			w.add(n.accepted)
		}
	}
}

// OwnersWithWork returns the nodes to which the last entry has given a batch to send or to filter.
func (m *Machine) OwnersWithWork() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.entry.news.owners
}

// news records what an entry has changed, so that the right readers can be woken. It is outside the replicated state.
type news struct {
	setup    bool        // of the cluster, a source or a channel
	setups   channelList // with a changed setup
	accepted channelList // with new events
	batches  channelList // with new batches
	letters  channelList // with new dead letters
	owners   []string    // of the new batches
}

// channelList may have duplicates.
type channelList []*channel

func (l *channelList) add(c *channel) {
	if len(*l) == 0 || (*l)[len(*l)-1] != c {
		*l = append(*l, c)
	}
}

// setupOf notes a change of c's spec or jobs, or of the placement of one of its emitters.
func (n *news) setupOf(c *channel) {
	n.setup = true
	n.setups.add(c)
}

// work notes that e has a new batch, or new verdicts.
func (n *news) work(e *emitter) {
	n.batches.add(e.ch)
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

	for _, c := range n.setups {
		c.changed.Fire()
		c.accepted.Fire()
		c.batchesChanged.Fire()
	}
	for _, c := range n.accepted {
		c.accepted.Fire()
	}
	for _, c := range n.batches {
		c.batchesChanged.Fire()
	}
	for _, c := range n.letters {
		c.changed.Fire()
	}
}

// everything is the news after a restore, which may change any channel.
func (s *state) everything() news { return news{setup: true, setups: slices.Clone(s.order)} }

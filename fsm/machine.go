package fsm

import (
	"errors"
	"fmt"
	"sync"

	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/waitlock"
)

// The state lives in memory, and applying an entry normally writes nothing to disk. Saving the state after each entry would
// add a second fsync to every request, and isn't needed: the entry is already durable in the log, and the same log always
// gives the same state (I4). That is why applying uses nothing but the entry and the state, and takes even the time from the
// entry's stamp.
//
// A checkpoint shortens the next start, and no acknowledgement depends on one. It saves the changed rows and the applied
// index in one transaction (checkpoint.go), so whenever the power fails, the store holds the exact state as of some index.
// Open loads that state, and Raft then supplies the committed entries again. Applying them brings back all that had only been
// in memory, such as accepted events, their dedup keys and the outcomes of deliveries.
//
// A snapshot is a complete copy of one checkpoint (snapshot.go), so it costs more and is taken less often. Raft needs one
// before old log can be deleted, and sends it to a node that is too far behind.
//
// Raft resumes from its newest snapshot and knows nothing of the checkpoint, so it usually begins with entries that the
// state already includes. The same happens on a new node, which receives entries from before its snapshot for the sake of
// their payloads. Each entry must take effect exactly once, so apply skips everything up to the applied index.

// Config configures a Machine. The zero value is valid.
type Config struct {
	// DirtyBytes is roughly how much may change before Apply itself checkpoints. Default 64 MiB.
	DirtyBytes int64
}

const defaultDirtyBytes = 64 << 20

// Machine is the state machine, backed by a Store.
//
// Each read sees the state at a single applied index, but two reads may see different ones. Results are
// copies, except for specs, which callers must not modify.
type Machine struct {
	cfg   Config
	store Store

	applied, setup loop.Signal // see signals.go

	// storeMu is held while the store is written or a view of it is opened. It is taken before mu.
	storeMu waitlock.Mutex

	// replacements counts how often the store's whole content was replaced. A change needs both locks, and a read either one.
	replacements uint64

	mu struct {
		sync.RWMutex
		*state
		err     error // the first failure; final
		watches []*Watch

		damage  error  // what is known to be wrong with the store; nil once its content has been replaced
		damages uint64 // how often damage was found
	}
}

// Open loads the store's checkpoint and verifies the hash of each table, so that a node never continues from a damaged
// state. An empty store gives an empty state.
func Open(store Store, cfg Config) (*Machine, error) {
	if cfg.DirtyBytes <= 0 {
		cfg.DirtyBytes = defaultDirtyBytes
	}

	m := &Machine{cfg: cfg, store: store}
	s, err := load(store)
	if err != nil {
		return nil, fmt.Errorf("load the state: %w", err)
	}
	m.mu.state = s
	return m, nil
}

// load rebuilds the state from the store's checkpoint. It returns a new state if there is none.
func load(store Store) (s *state, err error) {
	view, err := store.View()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, view.Close()) }()

	if view.Head() == nil {
		return newState(), nil
	}
	h, err := decodeHead(view.Head())
	if err != nil {
		return nil, err
	}

	l := newLoader(h)
	if err := view.Rows(func(r Row) error { return l.row(r.Table, r.Key, r.Value) }); err != nil {
		return nil, err
	}
	return l.finish()
}

// Apply applies a committed entry and returns one result per command. For an entry that it has already
// applied, it returns (nil, nil). After an error the process must exit, because a node that skipped an entry
// would diverge from the others.
func (m *Machine) Apply(index, term uint64, data []byte) ([][]byte, error) {
	results, heavy, err := m.apply(index, term, data)
	if err != nil || !heavy {
		return results, err
	}

	// Checkpoints normally run in the background (see CheckpointDue). They have fallen behind, so write one here, which
	// bounds the unsaved changes. A full disk or a damaged store is not fatal, because the log still has the entry, and the
	// checkpoint loop reports it.
	if err := m.Checkpoint(); err != nil && !IsPostponed(err) {
		return results, err
	}
	return results, nil
}

// apply applies an entry in memory. heavy reports that enough has changed to require a checkpoint.
func (m *Machine) apply(index, term uint64, data []byte) (results [][]byte, heavy bool, err error) {
	// This is deferred first so that it runs after the unlock. Otherwise readers would wake up only to wait for the lock.
	var changed news
	defer func() { m.announce(changed) }()

	m.mu.Lock()
	defer m.mu.Unlock()

	// A failed entry may have changed only a part of the state, so nothing may be applied on top of it.
	if m.mu.err != nil {
		return nil, false, m.mu.err
	}

	s := m.mu.state
	if index <= s.index {
		// The state already includes this entry. It remembers the terms of its latest entries, and a different term here
		// would mean that the state was computed from another log.
		if err := s.terms.check(index, term); err != nil {
			return nil, false, m.failLocked(fmt.Errorf("apply: %w", err))
		}
		return nil, false, nil
	}

	results, err = s.applyEntry(index, term, data)
	if err != nil {
		return nil, false, m.failLocked(fmt.Errorf("apply entry %d: %w", index, err))
	}

	changed = s.entry.news
	m.noteLocked(changed)
	return results, s.weight >= m.cfg.DirtyBytes, nil
}

func (m *Machine) failLocked(err error) error {
	if m.mu.err == nil {
		m.mu.err = err
	}
	return err
}

// applyEntry makes all state changes for one entry.
func (s *state) applyEntry(index, term uint64, data []byte) ([][]byte, error) {
	if term < s.term {
		return nil, fmt.Errorf("term %d after term %d", term, s.term)
	}
	entry, err := command.DecodeEntry(data)
	if err != nil {
		return nil, err
	}

	// If a hash is due for comparison between nodes, record it before this entry changes anything. Then advance the time,
	// so that the commands see the state after any expiry that their stamp causes.
	s.recordHashIfDue(index)
	previousStamp := s.stamp
	s.advance(entry.Stamp)
	s.entry = entryState{index: index, previousStamp: previousStamp}

	results := make([][]byte, len(entry.Commands))
	var out []byte
	for i, c := range entry.Commands {
		from := len(out)
		if out, err = s.applyCommand(out, c); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}

		// The results share one buffer. If a later append reallocates it, this result keeps the old array, which stays intact.
		results[i] = out[from:len(out):len(out)]
	}
	s.fitDedup()

	s.index, s.term = index, term

	// Remember the last entry that began a new epoch, by a move or a purge. A node whose lease has lapsed must apply it
	// before it gets a new one.
	if s.moved {
		s.owners = index
		s.moved = false
	}

	s.markDirty(rowKey(tableTerms, s.terms.push(appliedEntry{index, term})))
	s.weight += entryWeight
	return results, nil
}

// entryWeight estimates the bytes that an entry without events adds to the next checkpoint.
const entryWeight = 256

// Applied returns the index and term of the last applied entry.
func (m *Machine) Applied() (index, term uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.index, m.mu.term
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

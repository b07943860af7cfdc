package fsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// The store has no checksums of its own, and a row that seldom changes stays in it for months. If such a row went bad under a
// running node, every later snapshot would copy it under fresh checksums, and would then replace the sound snapshots and the
// log. A snapshot therefore verifies the rows as it copies them. If they are wrong, it fails, and the machine takes neither
// checkpoints nor snapshots until RewriteCheckpoint has replaced the store's content with the state in memory.

// noteDamage records that the store's present content is damaged, and returns an error that wraps ErrDamaged. The caller
// must hold storeMu.
func (m *Machine) noteDamage(cause error) error { return m.noteDamageIn(m.replacements, cause) }

// noteDamageIn is like noteDamage, for the content that the store had after a number of replacements.
func (m *Machine) noteDamageIn(replacements uint64, cause error) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !errors.Is(cause, ErrDamaged) {
		cause = fmt.Errorf("%w: %w", ErrDamaged, cause)
	}

	switch {
	case replacements != m.replacements: // nothing is left to rewrite, but the disk is suspect all the same
		m.mu.damages++
		return cause
	case m.mu.damage == nil:
		m.mu.damages++
		m.mu.damage = fmt.Errorf("%w; the node rewrites it from memory, so try again", cause)
	}
	return m.mu.damage
}

// replacedLocked records that the store has a new content. The caller must hold storeMu too.
func (m *Machine) replacedLocked() {
	m.replacements++
	m.mu.damage = nil
}

// CheckpointDamage returns an error that wraps ErrDamaged while the store is waiting for RewriteCheckpoint, or else nil.
func (m *Machine) CheckpointDamage() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.damage
}

// DamagedCheckpoints returns how often the store was found damaged since Open.
func (m *Machine) DamagedCheckpoints() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.damages
}

// RewriteCheckpoint replaces the content of a damaged store with the state in memory, and does nothing if no damage is known.
// Reads continue meanwhile, and so does Apply, until so much has changed that it needs a checkpoint. Errors are fatal, except
// for ErrNoSpace, after which the store is unchanged.
func (m *Machine) RewriteCheckpoint() error {
	m.storeMu.Lock()
	defer m.storeMu.Unlock()

	if err := m.Err(); err != nil || m.CheckpointDamage() == nil {
		return err
	}

	// Each row is written as it is when its turn comes, so they belong to different indexes. That is harmless, because a row
	// that changes meanwhile counts as unsaved, and no checkpoint can take it while we hold storeMu. The rewrite ends with
	// those rows, like an ordinary checkpoint.
	err := m.store.Rewrite(m.currentRows, m.lastChanges)

	m.mu.Lock()
	defer m.mu.Unlock()

	if errors.Is(err, ErrNoSpace) {
		return fmt.Errorf("rewrite the checkpoint: %w", err)
	}
	if err != nil {
		return m.failLocked(fmt.Errorf("rewrite the checkpoint: %w", err))
	}

	m.replacedLocked()
	m.mu.postponed = 0
	return nil
}

// lastChanges returns the head and the rows that complete a rewrite. If that fails after all, the rows need not be marked as
// unsaved again, because the next rewrite starts from all rows.
func (m *Machine) lastChanges() (head []byte, rows []Row, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// An entry may have failed halfway since the rewrite began, and that state must not be saved.
	if m.mu.err != nil {
		return nil, nil, m.mu.err
	}

	h, rows := m.mu.takeUnsaved()
	return h.encode(), rows, nil
}

// currentRows yields all rows in order, each as it is at that moment. It locks the state for one row at a time. The value is
// valid until the next row.
func (m *Machine) currentRows(yield func(Row) bool) {
	keys := m.beginRewrite()
	slices.Sort(keys)

	var hashed []byte
	value, exists := []byte{}, false // never nil, which would delete the row
	for _, key := range keys {
		m.mu.Lock()
		value, exists = m.mu.appendRow(value[:0], key)
		known := m.mu.tracker.rows[key]
		m.mu.Unlock()

		// A row that differs from its hash is normally marked already. If a rule has forgotten that, every later snapshot
		// would fail, so mark it now.
		var current sum
		current, hashed = hashRow(hashed, key, value)
		if !exists || current != known {
			m.mu.Lock()
			m.mu.markDirty(key)
			m.mu.Unlock()
		}

		if exists && !yield(Row{Table: key[0], Key: []byte(key[1:]), Value: value}) {
			return
		}
	}
}

// beginRewrite returns the keys of all rows. It forgets which are unsaved, so that the end of the rewrite has to repeat only
// those that change from now on, however long the store has been waiting.
func (m *Machine) beginRewrite() []string {
	m.mu.Lock()
	defer m.mu.Unlock()

	s := m.mu.state
	s.flush()
	clear(s.unsaved)
	s.postponed += s.weight
	s.weight = 0
	return slices.Collect(maps.Keys(s.tracker.rows))
}

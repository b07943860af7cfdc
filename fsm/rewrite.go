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

// noteDamage records that the store is damaged, and returns an error that wraps ErrDamaged.
func (m *Machine) noteDamage(cause error) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !errors.Is(cause, ErrDamaged) {
		cause = fmt.Errorf("%w: %w", ErrDamaged, cause)
	}
	if m.mu.damage == nil {
		m.mu.damage = fmt.Errorf("%w; the node rewrites it from memory, so try again", cause)
		m.mu.damages++
	}
	return m.mu.damage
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

	m.mu.damage = nil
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

// currentRows yields the rows that existed at the last flush, in order, each as it is at that moment. It locks the state for
// one row at a time. The value is valid until the next row.
func (m *Machine) currentRows(yield func(Row) bool) {
	m.mu.RLock()
	keys := slices.Collect(maps.Keys(m.mu.tracker.rows))
	m.mu.RUnlock()
	slices.Sort(keys)

	value, exists := []byte{}, false // never nil, which would delete the row
	for _, key := range keys {
		m.mu.Lock()
		value, exists = m.mu.appendRow(value[:0], key)
		m.mu.Unlock()

		if exists && !yield(Row{Table: key[0], Key: []byte(key[1:]), Value: value}) {
			return
		}
	}
}

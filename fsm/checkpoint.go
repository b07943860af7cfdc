package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Checkpoint atomically persists the changed rows, the applied index and the hash. Apply may run during the
// write. Errors are fatal, unless IsPostponed says otherwise.
func (m *Machine) Checkpoint() error {
	m.storeMu.Lock()
	defer m.storeMu.Unlock()
	_, err := m.checkpointLocked()
	return err
}

// IsPostponed reports whether a checkpoint failed only because the disk is full, or because the store is waiting for
// RewriteCheckpoint. The log keeps the entries in the meantime, and a later checkpoint writes all the changes.
func IsPostponed(err error) bool { return errors.Is(err, ErrNoSpace) || errors.Is(err, ErrDamaged) }

// CheckpointDue reports whether an eighth of Config.DirtyBytes has changed. Calling Checkpoint from another
// goroutine at that point saves Apply from waiting for the disk. It also saves memory, because a checkpoint holds
// several copies of its rows.
func (m *Machine) CheckpointDue() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.weight >= m.cfg.DirtyBytes/8
}

// Unsaved estimates the bytes that the next checkpoint will write.
func (m *Machine) Unsaved() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.weight + m.mu.postponed
}

// checkpointLocked writes a checkpoint, and returns its head. The caller must hold storeMu.
func (m *Machine) checkpointLocked() (head, error) {
	m.mu.Lock()

	// Writing to a damaged store would be in vain, and could crash the process.
	if err := cmp.Or(m.mu.err, m.mu.damage); err != nil {
		m.mu.Unlock()
		return head{}, err
	}
	s := m.mu.state
	weight := s.weight
	h, rows := s.takeUnsaved()
	m.mu.Unlock()

	err := m.store.Write(h.encode(), rows)
	if errors.Is(err, ErrDamaged) {
		return head{}, m.noteDamage(err) // the rewrite includes these rows
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if errors.Is(err, ErrNoSpace) {
		// s is still current, because Restore needs storeMu. Leave weight reset, so that Apply does not
		// retry at every entry.
		for i := range rows {
			s.unsaved[string(append([]byte{rows[i].Table}, rows[i].Key...))] = struct{}{}
		}
		s.postponed += weight
		return head{}, fmt.Errorf("checkpoint: %w", err)
	}
	if err != nil {
		return head{}, m.failLocked(fmt.Errorf("checkpoint: %w", err))
	}

	s.postponed = 0
	return h, nil
}

// takeUnsaved returns the rows to write, sorted, and counts them as saved.
func (s *state) takeUnsaved() (head, []Row) {
	s.flush()

	keys := make([]string, 0, len(s.unsaved))
	for key := range s.unsaved {
		keys = append(keys, key)
	}
	slices.Sort(keys)

	rows := make([]Row, 0, len(keys))
	value, exists := []byte{}, false
	for _, key := range keys {
		r := Row{Table: key[0], Key: []byte(key[1:])}
		if value, exists = s.appendRow(value[:0], key); exists {
			r.Value = append([]byte{}, value...) // never nil, which would delete the row
		}
		rows = append(rows, r)
	}

	clear(s.unsaved)
	s.weight = 0
	return s.head(), rows
}

// allRows yields every row of the flushed state in order. The value is valid until the next one.
func (s *state) allRows(yield func(Row) bool) {
	value := []byte{} // never nil, which would delete the row
	for _, key := range s.sortedRows() {
		var ok bool
		if value, ok = s.appendRow(value[:0], key); !ok {
			continue
		}
		if !yield(Row{Table: key[0], Key: []byte(key[1:]), Value: value}) {
			return
		}
	}
}

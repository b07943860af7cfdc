// Package waitlock provides a mutex that may be held while waiting for a disk or for another node.
//
// Virtual time passes only while all goroutines are blocked, and testing/synctest does not count waiting for a sync.Mutex
// as blocked. If the holder of one waited for a timer, time would stand still forever. Waiting for a sync.Cond does count,
// so this mutex is built on one.
package waitlock

import "sync"

// Mutex is used like a sync.Mutex. The zero value is unlocked.
type Mutex struct {
	mu   sync.Mutex
	free sync.Cond
	held bool
}

// Lock waits until the mutex is free, and takes it.
func (m *Mutex) Lock() {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.free.L == nil {
		m.free.L = &m.mu
	}
	for m.held {
		m.free.Wait()
	}
	m.held = true
}

// TryLock takes the mutex if it is free, and reports whether it did.
func (m *Mutex) TryLock() bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	wasHeld := m.held
	m.held = true
	return !wasHeld
}

// Unlock releases the mutex. It panics if the mutex is not held.
func (m *Mutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !m.held {
		panic("waitlock: unlock of a free mutex")
	}
	m.held = false
	m.free.Signal()
}

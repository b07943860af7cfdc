// Package waitlock has the mutex for holders that wait for a disk or for another node.
//
// Virtual time passes only while all goroutines are blocked, and testing/synctest does not count the wait for a
// sync.Mutex. So if its holder waited for a timer, time would stand still for ever. The wait for a sync.Cond counts.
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

// TryLock takes the mutex if it is free.
func (m *Mutex) TryLock() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.held
	m.held = true
	return !was
}

// Unlock panics if the mutex is free.
func (m *Mutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.held {
		panic("waitlock: unlock of a free mutex")
	}
	m.held = false
	m.free.Signal()
}

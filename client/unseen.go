package client

import (
	"fmt"
	"slices"
	"sync"
)

// maxUnseenExamples bounds the failed futures that a producer keeps alive.
const maxUnseenExamples = 16

// unseenFailures counts the failures that nobody has looked at, so that Close can report them. It is safe for concurrent use.
type unseenFailures struct {
	mu       sync.Mutex
	count    int
	examples []*Future
}

// fail counts a future whose error has just been set, unless somebody is waiting for it.
func (u *unseenFailures) fail(f *Future) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if f.seen {
		return
	}

	f.counted = true
	u.count++
	if len(u.examples) < maxUnseenExamples {
		u.examples = append(u.examples, f)
	}
}

// look notes that somebody has asked for the outcome of a future.
func (u *unseenFailures) look(f *Future) {
	u.mu.Lock()
	defer u.mu.Unlock()

	f.seen = true
	if f.counted {
		f.counted = false
		u.count--
		u.examples = slices.DeleteFunc(u.examples, func(other *Future) bool { return other == f })
	}
}

// take returns an error that counts the unseen failures, or nil if there are none. It reports each only once.
func (u *unseenFailures) take() error {
	u.mu.Lock()
	defer u.mu.Unlock()

	count, examples := u.count, u.examples
	u.count, u.examples = 0, nil
	if count <= 0 {
		return nil
	}

	err := fmt.Errorf("close producer: %d events have failed, and nobody has looked at their results", count)
	if len(examples) == 0 {
		return err
	}
	return fmt.Errorf("%w; the first: %w", err, examples[0].err)
}

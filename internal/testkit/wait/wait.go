// Package wait polls until a condition holds.
//
// In real time, a test may only wait long enough to detect a hang, because a shorter deadline would assert how fast the
// machine is. Such tests use [For]. In virtual time a deadline is exact, so a test can state one with [Until].
package wait

import (
	"fmt"
	"testing"
	"time"
)

// Limit is how long a test waits for a single step before it reports a hang.
const Limit = 2 * time.Minute

const (
	// checkInterval suits checks that call another process.
	checkInterval = 25 * time.Millisecond

	// conditionInterval suits conditions that only read memory.
	conditionInterval = 5 * time.Millisecond
)

// For calls check until it returns nil. After [Limit], it fails the test with what it waited for and the last error.
func For(t testing.TB, what string, check func() error) {
	t.Helper()
	Within(t, Limit, what, check)
}

// Within is like [For], for bulk work that may need longer than [Limit].
func Within(t testing.TB, limit time.Duration, what string, check func() error) {
	t.Helper()
	if err := Poll(limit, what, check); err != nil {
		t.Fatal(err)
	}
}

// Poll is like [Within], for programs that are not tests. The error wraps the last one that check returned.
func Poll(limit time.Duration, what string, check func() error) error {
	deadline := time.Now().Add(limit)
	for {
		err := check()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("waited %s for %s: %w", limit, what, err)
		}
		time.Sleep(checkInterval)
	}
}

// Until calls condition until it returns true. After the limit, it fails the test with the formatted message. Outside
// virtual time, pass [Limit].
func Until(t testing.TB, limit time.Duration, condition func() bool, format string, args ...any) {
	t.Helper()
	deadline := time.Now().Add(limit)
	for !condition() {
		if time.Now().After(deadline) {
			t.Fatalf("not within %s: %s", limit, fmt.Sprintf(format, args...))
		}
		time.Sleep(conditionInterval)
	}
}

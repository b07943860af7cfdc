//go:build !linux

package mount

import "testing"

// SmallDisk skips the test.
func SmallDisk(t testing.TB, _ string, _ int) {
	t.Helper()
	t.Skip("needs Linux, to mount a small file system")
}

// ReadOnly skips the test.
func ReadOnly(t testing.TB, _ string) (undo func()) {
	t.Helper()
	t.Skip("needs Linux, to mount a read-only file system")
	return nil
}

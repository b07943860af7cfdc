// Package crashtest interrupts a change to the disk at each of its steps. Only tests import it.
package crashtest

import (
	"errors"
	"syscall"
	"testing"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// Run calls change on copies of disk. The first call fails at its first write, sync, rename or removal, the
// second call at its second, and so on, until a call completes. change must return the injected error.
//
// check sees the disks that a power cut could leave just before the failing step and after change has
// returned. done is true if change succeeded. change must use the file system from one goroutine only.
func Run(t testing.TB, disk *memfs.FS, change func(vfs.FS) error, check func(after vfs.FS, done bool)) {
	t.Helper()
	for failAt := 1; ; failAt++ {
		clone := disk.CrashClone(0, 1)
		step := 0
		cutPower := func(done bool) {
			for seed, keep := range []float64{0, 0.3, 0.5, 0.5, 0.7, 1} {
				check(clone.CrashClone(uint64(failAt<<8+seed), keep), done)
			}
		}

		err := change(errfs.Wrap(clone, func(op errfs.Op) error {
			if op.Kind.Mutates() {
				step++
				if step == failAt {
					t.Logf("step %d: %s %s", step, op.Kind, op.Path)
					cutPower(false)
					return syscall.EIO
				}
			}
			return nil
		}))

		done := step < failAt
		if step == 0 || (done && err != nil) || (!done && !errors.Is(err, syscall.EIO)) {
			t.Fatalf("with a fault at step %d, the change took %d steps and returned %v", failAt, step, err)
		}

		cutPower(done)
		if done {
			return
		}
	}
}

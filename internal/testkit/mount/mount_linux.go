package mount

import (
	"fmt"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// SmallDisk mounts an empty file system on the existing directory dir until the test ends.
func SmallDisk(t testing.TB, dir string, mebibytes int) {
	t.Helper()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", mebibytes)); err != nil {
		t.Skipf("needs root, to mount a small file system: %v", err)
	}
	t.Cleanup(func() { unmount(t, dir) })
}

// ReadOnly makes dir read-only until undo is called or the test ends. Files that are already open stay writable.
func ReadOnly(t testing.TB, dir string) (undo func()) {
	t.Helper()
	if err := syscall.Mount(dir, dir, "", syscall.MS_BIND, ""); err != nil {
		t.Skipf("needs root, to mount a read-only file system: %v", err)
	}
	undo = sync.OnceFunc(func() { unmount(t, dir) })
	t.Cleanup(undo)

	require.NoError(t, syscall.Mount("", dir, "", syscall.MS_BIND|syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
	return undo
}

func unmount(t testing.TB, dir string) {
	if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
		t.Errorf("unmount %s: %v", dir, err)
	}
}

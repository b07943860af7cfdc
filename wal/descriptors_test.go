package wal

import (
	"io/fs"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// A lack of descriptors is not a disk fault, for any file that the log opens. Otherwise the node would exit
// with the code for "do not restart on this disk".
func TestTooManyOpenFilesDoNotEndTheLog(t *testing.T) {
	var reject atomic.Int64
	fsys := errfs.Wrap(memfs.New(), func(op errfs.Op) error {
		if (op.Kind == errfs.Open || op.Kind == errfs.SyncDir) && reject.Add(-1) >= 0 {
			return &fs.PathError{Op: "open", Path: op.Path, Err: syscall.EMFILE}
		}
		return nil
	})
	l := mustOpen(t, fsys)

	// Every seventh entry needs a new segment.
	for i := uint64(1); i <= 60; i++ {
		reject.Store(3) // The next three attempts to open a file fail.
		require.NoError(t, l.StoreLog(entry(i, term1, 100)))
	}

	requireRange(t, l, 1, 60)
	require.Greater(t, l.Stats().Segments, 7)
}

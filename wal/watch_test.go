package wal

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// A disk that takes longer than the first look to make the first file ended the process.
func TestALookBeforeTheFirstFileIsMadeFindsNothingWrong(t *testing.T) {
	fsys := errfs.Wrap(memfs.New(), func(op errfs.Op) error {
		if op.Kind == errfs.Open && strings.HasPrefix(filepath.Base(op.Path), sparePrefix) {
			time.Sleep(lookEvery + 200*time.Millisecond)
		}
		return nil
	})
	l, err := Open(testDir, testConfig(t, fsys))
	require.NoError(t, err)
	require.NoError(t, l.Close())
}

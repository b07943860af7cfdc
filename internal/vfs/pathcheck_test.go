package vfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMovedOrReplacedFileIsReported(t *testing.T) {
	for name, take := range map[string]func(path string) error{
		"removed": os.Remove,
		"renamed": func(path string) error { return os.Rename(path, path+".x") },
		"replaced": func(path string) error {
			if err := os.WriteFile(path+".x", []byte("a"), 0o600); err != nil {
				return err
			}
			return os.Rename(path+".x", path)
		},
		"its folder removed": func(path string) error { return os.RemoveAll(filepath.Dir(path)) },
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "d", "f")
			require.NoError(t, os.Mkdir(filepath.Dir(path), 0o700))
			f, err := os.Create(path)
			require.NoError(t, err)
			defer f.Close()

			var p PathCheck
			require.NoError(t, p.CheckFile(os.Stat, path, f))

			require.NoError(t, take(path))
			require.ErrorIs(t, p.CheckFile(os.Stat, path, f), ErrMisplaced)
		})
	}
}

// A difference proves nothing if the path and the open file never matched. Nor does a path that may not be inspected.
func TestPathCheckRaisesNoFalseAlarm(t *testing.T) {
	a, err := os.Create(filepath.Join(t.TempDir(), "a"))
	require.NoError(t, err)
	defer a.Close()
	b := filepath.Join(t.TempDir(), "b")
	require.NoError(t, os.WriteFile(b, nil, 0o600))

	var p PathCheck
	for range 3 {
		require.NoError(t, p.CheckFile(os.Stat, b, a))
	}

	rejected := func(err error) func(string) (fs.FileInfo, error) {
		return func(string) (fs.FileInfo, error) { return nil, err }
	}
	require.NoError(t, p.CheckFile(rejected(syscall.EACCES), b, a))
	require.ErrorIs(t, p.CheckFile(rejected(syscall.EIO), b, a), syscall.EIO)
}

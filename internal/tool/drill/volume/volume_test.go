package volume

import (
	"io/fs"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
)

// syncFS replaces the Sync of its files.
type syncFS struct {
	vfs.FS
	sync func(vfs.File) error
}

type syncFile struct {
	vfs.File
	sync func(vfs.File) error
}

func (s syncFS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := s.FS.OpenFile(name, flag, perm)
	return syncFile{f, s.sync}, err
}

func (f syncFile) Sync() error { return f.sync(f.File) }

func requireEmpty(t *testing.T, dir string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, files)
}

func TestProbeMeasuresEverySync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, delay := t.TempDir(), 201*time.Second
		latency, err := ProbeFsync(syncFS{vfs.OS, func(vfs.File) error {
			delay -= time.Second
			time.Sleep(delay)
			return nil
		}}, dir)
		require.NoError(t, err)
		require.Equal(t, Latency{Median: 101 * time.Second, P99: 198 * time.Second, Max: 200 * time.Second}, latency)
		requireEmpty(t, dir)
	})
}

func TestProbeReportsFailedSyncsAndChangedData(t *testing.T) {
	dir := t.TempDir()
	_, err := ProbeFsync(syncFS{vfs.OS, func(vfs.File) error { return syscall.EIO }}, dir)
	require.ErrorIs(t, err, syscall.EIO)
	_, err = ProbeFsync(syncFS{vfs.OS, func(f vfs.File) error {
		_, err := f.WriteAt(make([]byte, 16), 0)
		return err
	}}, dir)
	require.ErrorContains(t, err, "the content has changed")
	requireEmpty(t, dir)
}

func TestFillRejectsALargeFileSystem(t *testing.T) {
	dir := t.TempDir()
	require.ErrorContains(t, Fill(dir, 1<<20), "may be shared")
	requireEmpty(t, dir)
	require.NoError(t, Free(dir))
}

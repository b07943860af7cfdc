package backup

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/vfs"
	"penstock/internal/vfs/crashtest"
	"penstock/internal/vfs/memfs"
)

// diskWith returns a disk with the directory /d and the given files.
func diskWith(t *testing.T, files ...string) *memfs.FS {
	disk := memfs.New()
	require.NoError(t, disk.MkdirAll("/d", 0o700))
	for _, name := range files {
		require.NoError(t, disk.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, vfs.WriteFileAtomic(disk, name, nil, 0o600))
	}
	require.NoError(t, disk.SyncDir("/d"))
	require.NoError(t, disk.SyncDir("/"))
	return disk
}

func fillTwoFiles(disk vfs.FS) error {
	dir := datadir.Dir{FS: disk, Path: "/d"}
	return Into(dir, "/dlq", func() error {
		if err := dir.Write("identity", nil); err != nil {
			return err
		}
		return dir.Write("fsm.db", nil)
	})
}

func TestCrashNeverLeavesAPartialRestoreThatANodeWouldAccept(t *testing.T) {
	for _, disk := range []*memfs.FS{diskWith(t), diskWith(t, "/d/"+markerName, "/d/wal/old")} {
		crashtest.Run(t, disk, fillTwoFiles, func(after vfs.FS, done bool) {
			dir := datadir.Dir{FS: after, Path: "/d"}
			if CheckFinished(dir) != nil || !dir.Has("identity") {
				require.False(t, done)
				require.NoError(t, fillTwoFiles(after))
			}
			require.NoError(t, CheckFinished(dir))
			require.True(t, dir.Has("fsm.db"))
			require.False(t, dir.Has("wal/old"))
		})
	}
}

func TestRestoreNeverRemovesOtherData(t *testing.T) {
	for _, files := range [][]string{{"/d/wal/1"}, {"/d/notes", "/d/" + markerName}, {"/dlq/VOLUME"}} {
		disk := diskWith(t, files...)
		require.ErrorContains(t, fillTwoFiles(disk), "is not empty")
		_, err := disk.Stat(files[0])
		require.NoError(t, err)
	}
	require.NoError(t, fillTwoFiles(diskWith(t, "/d/lock", "/d/lost+found/1", "/d/dlq/lost+found/1", "/dlq/lost+found/1")))
}

func TestCheckEmptyAgreesWithARestoreAndAcceptsAMissingDirectory(t *testing.T) {
	check := func(disk vfs.FS) error { return CheckEmpty(datadir.Dir{FS: disk, Path: "/d"}, "/dlq") }

	require.NoError(t, check(memfs.New()))
	require.NoError(t, check(diskWith(t, "/d/"+markerName, "/d/wal/old")))
	require.ErrorContains(t, check(diskWith(t, "/d/wal/1")), "is not empty")
	require.ErrorContains(t, check(diskWith(t, "/dlq/VOLUME")), "is not empty")
}

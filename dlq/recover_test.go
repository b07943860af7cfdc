package dlq

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

func TestARecordWhoseFsyncFailedIsGoneAfterARestart(t *testing.T) {
	disk := errfs.LostWrites{FS: memfs.New(), Path: filepath.Join(dir, activeName)}
	v, err := Open(dir, Config{NodeID: "n1", FS: disk.FS})
	require.NoError(t, err)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))

	// The disk keeps the file as it is now, so record 2 reaches only the page cache.
	disk.OnDisk, err = vfs.ReadFile(disk, disk.Path)
	require.NoError(t, err)
	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.NoError(t, v.Close())

	require.Len(t, storedRecords(t, open(t, disk)), 1)
}

// damagedVolume leaves a volume whose second file has a flipped byte in record 4, whose third one has only garbage, and whose
// active file has record 6 and a torn line.
func damagedVolume(t *testing.T) *memfs.FS {
	disk := memfs.New()
	v, err := Open(dir, Config{NodeID: "n1", FS: disk})
	require.NoError(t, err)
	appendFiles(t, v, records(1, 2), records(3, 5), records(9, 9))
	require.NoError(t, v.Append(t.Context(), records(6, 6)))
	require.NoError(t, v.Close())

	second := []byte(readFile(t, disk, sealedName(2)))
	second[len(second)/2] ^= 1
	for name, content := range map[string]string{
		sealedName(2): string(second),
		sealedName(3): "garbage\n",
		activeName:    readFile(t, disk, activeName) + `{"torn`,
	} {
		f, err := disk.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_TRUNC, fileMode)
		require.NoError(t, err)
		_, err = f.Write([]byte(content))
		require.NoError(t, errors.Join(err, f.Close()))
	}
	return disk
}

func requireRecords(t *testing.T, v *Volume, numbers ...int) {
	t.Helper()
	want := map[string]Record{}
	for _, n := range numbers {
		want[record(n).ID] = record(n)
	}
	require.Equal(t, want, latestRecords(t, v))
}

func TestDamagedLinesDoNotKeepAFullVolumeClosed(t *testing.T) {
	failWrites := func(suffix string) func(errfs.Op) error {
		return func(op errfs.Op) error {
			if op.Kind == errfs.Write && strings.HasSuffix(op.Path, suffix) {
				return syscall.ENOSPC
			}
			return nil
		}
	}

	for name, full := range map[string]func(errfs.Op) error{
		"no space at all":             noSpace,
		"no space for the quarantine": failWrites(quarantineName),
		"no space for a rewrite":      failWrites(tmpSuffix),
	} {
		t.Run(name, func(t *testing.T) {
			fsys := errfs.Wrap(damagedVolume(t), full)
			v := open(t, fsys)
			require.NoError(t, v.Failing())
			requireRecords(t, v, 1, 2, 3, 5, 6)

			// Pruning frees space, even that of a damaged file.
			_, err := pruneAllBut(t, v, 6)
			require.NoError(t, err)
			requireRecords(t, v, 6)
			requireNoFileMentions(t, fsys, 1, 2, 3, 5)
		})
	}
}

func TestSkippedLinesHarmNoRecordAndReachTheQuarantineOnceThereIsSpace(t *testing.T) {
	fsys := errfs.Wrap(damagedVolume(t), noSpace)
	v := open(t, fsys)
	require.NoError(t, v.Maintain())
	require.Zero(t, v.Losses(), "a skipped line is no new damage")

	// A merge must not join the torn line with the first one of the next file.
	fsys.Set(nil)
	appendFiles(t, v, records(7, 7))
	require.NoError(t, v.locked(v.compact))
	requireRecords(t, v, 1, 2, 3, 5, 6, 7)
	require.Equal(t, 2, strings.Count(readFile(t, fsys, quarantineName), "\n"))
}

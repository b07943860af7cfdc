package dlq

import (
	"io"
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

// realVolumeWithOneRecord returns a volume on the real file system that holds record 1.
func realVolumeWithOneRecord(t *testing.T) *Volume {
	v, err := Open(filepath.Join(t.TempDir(), "dlq"), Config{NodeID: "n1"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, v.Close()) })
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	return v
}

func TestAMovedVolumeIsCreatedAgain(t *testing.T) {
	// Whichever call comes first after the move must notice it.
	for name, first := range map[string]func(*Volume) error{
		"append":   func(*Volume) error { return nil },
		"probe":    (*Volume).Probe,
		"maintain": func(v *Volume) error { return v.Maintain() },
	} {
		v := realVolumeWithOneRecord(t)
		require.NoError(t, os.Rename(v.dir, v.dir+".done"))

		require.NoError(t, first(v), name)
		require.NoError(t, v.Append(t.Context(), records(2, 2)), name)
		require.Equal(t, records(2, 2), storedRecords(t, v), name)

		// The new directory is a complete volume, with an identity and a lock.
		require.FileExists(t, v.path(identityName))
		_, err := Open(v.dir, Config{NodeID: "n1"})
		require.ErrorIs(t, err, vfs.ErrLocked, name)
	}
}

func TestAReplacedActiveFileIsNoticed(t *testing.T) {
	v := realVolumeWithOneRecord(t)

	// The new file has the same name and content, as after sed -i, so the open descriptor points to a deleted one.
	require.NoError(t, vfs.WriteFileAtomic(vfs.OS, v.path(activeName), []byte(lineOf(t, record(1))), fileMode))

	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.Equal(t, []string{"1", "2"}, ids(storedRecords(t, v)))
}

// If another program appends a record to the file that the volume is writing, the next append keeps that record.
func TestAnActiveFileThatGrewIsNotOverwritten(t *testing.T) {
	v := realVolumeWithOneRecord(t)
	require.NoError(t, os.WriteFile(v.path(activeName), []byte(lineOf(t, record(1))+lineOf(t, record(2))), fileMode))

	require.NoError(t, v.Append(t.Context(), records(3, 3)))
	require.Equal(t, []string{"1", "2", "3"}, ids(storedRecords(t, v)))
}

func TestAVolumeStillWorksIfTheActiveFileIsRemovedBeforeAnUpdate(t *testing.T) {
	v := realVolumeWithOneRecord(t)
	require.NoError(t, os.Remove(v.path(activeName)))

	require.NoError(t, v.Update(t.Context(), resolved(1)))
	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.Equal(t, records(2, 2), storedRecords(t, v))
}

// A failed write leaves the active file to be cut back later, which cannot work once the file is gone.
func TestAVolumeStillWorksIfTheActiveFileIsRemovedAfterAFailedWrite(t *testing.T) {
	fsys := errfs.Wrap(memfs.New(), nil)
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))

	fsys.Set(func(op errfs.Op) error {
		if op.Kind == errfs.Write {
			return syscall.ENOSPC
		}
		return nil
	})
	require.Error(t, v.Append(t.Context(), records(2, 2)))
	fsys.Set(nil)
	require.NoError(t, fsys.Remove(v.path(activeName)))

	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.False(t, v.Holds(record(1).ID))
	require.Equal(t, records(2, 2), storedRecords(t, v))
}

func TestAChangedFileDoesNotSupersedeLaterRecords(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(2))
	later := record(1)
	later.Reason = "later"
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), []Record{later}))

	writeFile(t, fsys, sealedName(1), lineOf(t, record(1)))
	require.NoError(t, v.Maintain())

	require.False(t, v.Holds(record(2).ID))
	got, _, err := v.Get(later.ID)
	require.NoError(t, err)
	require.Equal(t, later, got)
}

// Files in memory have no modification time, so only a reader can notice this damage, as on a bad disk.
func TestARecordThatAReaderFindsDamagedCountsAsLost(t *testing.T) {
	for name, read := range map[string]func(*Volume) error{
		"export": func(v *Volume) error {
			_, err := v.Export(t.Context(), io.Discard, nil)
			return err
		},
		"rewrite": func(v *Volume) error { return v.Update(t.Context(), resolved(3)) },
	} {
		fsys := memfs.New()
		v := open(t, fsys, sealAfter(2))
		require.NoError(t, v.Append(t.Context(), records(1, 3)))
		writeFile(t, fsys, sealedName(1), strings.Replace(readFile(t, fsys, sealedName(1)), "/shop", "/shoq", 1))

		require.NoError(t, read(v), name)
		require.NoError(t, v.Maintain(), name)

		require.False(t, v.Holds(record(1).ID), name)
		require.True(t, v.Holds(record(2).ID), name)
		require.NotZero(t, v.Losses(), name)
	}
}

func TestAVolumeDoesNotMistakeItsOwnWritesForALoss(t *testing.T) {
	v, err := Open(t.TempDir(), Config{NodeID: "n1", MaxFiles: 4, SegmentBytes: 5000})
	require.NoError(t, err)
	defer v.Close()

	// Each update seals and rewrites a file, and Maintain merges the small files that result.
	for n := 1; n < 10; n += 2 {
		require.NoError(t, v.Append(t.Context(), records(n, n+1)))
		require.NoError(t, v.Update(t.Context(), resolved(n)))
		require.NoError(t, v.Maintain())
	}
	require.Zero(t, v.Losses())
}

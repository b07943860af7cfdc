package storage

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/frozen"
	"penstock/internal/vfs"
	"penstock/internal/vfs/crashtest"
	"penstock/internal/vfs/memfs"
)

func rootOf(fsys vfs.FS) datadir.Dir { return datadir.Dir{FS: fsys, Path: "/"} }

func leaveCleanStop(dir datadir.Dir) error { return (&Storage{Dir: dir}).MarkCleanStop() }

func TestTheCleanStopMarkerIsWrittenAndTakenDurably(t *testing.T) {
	disk := memfs.New()
	leave := func(fsys vfs.FS) error { return leaveCleanStop(rootOf(fsys)) }
	take := func(fsys vfs.FS) error { _, err := takeCleanStop(rootOf(fsys)); return err }

	// A crash may leave either state, unless the operation had already returned.
	expect := func(want bool) func(vfs.FS, bool) {
		return func(after vfs.FS, done bool) {
			clean, err := takeCleanStop(rootOf(after))
			require.NoError(t, err)
			require.True(t, clean == want || !done)
		}
	}

	crashtest.Run(t, disk, leave, expect(true))

	require.NoError(t, leave(disk))
	crashtest.Run(t, disk, take, expect(false))
}

func TestARecoveryReportNeverExistsWithoutItsAuditNote(t *testing.T) {
	report := &RecoverReport{Reason: strings.Repeat("why ", 500)}
	write := func(fsys vfs.FS) error { return report.write(rootOf(fsys)) }
	crashtest.Run(t, memfs.New(), write, func(after vfs.FS, done bool) {
		b, err := vfs.ReadFile(after, "/"+report.name())
		if errors.Is(err, fs.ErrNotExist) && !done {
			return
		}
		require.NoError(t, err)
		require.True(t, json.Valid(b))
		require.True(t, rootOf(after).Has(report.name()+auditDue))
	})
}

func TestAFaultAtAnyStepOfALogSwapLosesNeitherLog(t *testing.T) {
	const aside = damagedLogDir + "x"
	disk := memfs.New()
	require.NoError(t, disk.MkdirAll("/"+logDir+"/old", 0o700))
	require.NoError(t, disk.MkdirAll("/"+newLogDir+"/new", 0o700))
	swap := func(fsys vfs.FS) error { return swapLogs(rootOf(fsys), aside) }
	crashtest.Run(t, disk, swap, func(after vfs.FS, done bool) {
		dir := rootOf(after)
		require.NoError(t, finishLogSwap(dir, slog.New(slog.DiscardHandler)))
		untouched := dir.Has(logDir+"/old") && dir.Has(newLogDir+"/new")
		swapped := dir.Has(logDir+"/new") && dir.Has(aside+"/old")
		require.True(t, swapped || (untouched && !done))
	})
}

func TestTheMarkerIsTakenOnce(t *testing.T) {
	dir := t.TempDir()
	clean, err := takeCleanStop(datadir.On(nil, dir))
	require.NoError(t, err)
	require.False(t, clean)

	// Leaving the marker twice still counts as one clean stop.
	require.NoError(t, leaveCleanStop(datadir.On(nil, dir)))
	require.NoError(t, leaveCleanStop(datadir.On(nil, dir)))
	clean, err = takeCleanStop(datadir.On(nil, dir))
	require.NoError(t, err)
	require.True(t, clean)

	clean, err = takeCleanStop(datadir.On(nil, dir))
	require.NoError(t, err)
	require.False(t, clean)

	require.Error(t, leaveCleanStop(datadir.On(nil, filepath.Join(dir, "none"))))
}

func TestALogIsPutInPlaceOnlyWhereARecoveryLeftNone(t *testing.T) {
	for name, there := range map[string][]string{
		"the damaged log is in its place": {logDir, newLogDir},
		"so is the new one":               {logDir, damagedLogDir + "x"},
		"an earlier one was recovered":    {logDir, newLogDir, damagedLogDir + "x"},
		"no log was put aside":            {newLogDir},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for _, d := range there {
				require.NoError(t, os.Mkdir(filepath.Join(dir, d), 0o700))
			}

			require.NoError(t, finishLogSwap(datadir.On(nil, dir), slog.New(slog.DiscardHandler)))

			entries, err := os.ReadDir(dir)
			require.NoError(t, err)
			require.Len(t, entries, len(there))
			for _, d := range there {
				require.DirExists(t, filepath.Join(dir, d))
			}
		})
	}
}

func TestTheMarkerOfACacheKeepsItsBytes(t *testing.T) {
	marker := cacheMarkerFile(datadir.On(nil, t.TempDir()))
	require.NoError(t, marker.Save(cacheMarker{ClusterID: [16]byte{1, 15: 2}, Discard: true}))
	written, err := os.ReadFile(marker.Path())
	require.NoError(t, err)
	frozen.Equal(t, "testdata/format/"+cacheMarkerName, written)
}

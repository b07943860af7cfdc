package node

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/vfs"
	"penstock/internal/vfs/crashtest"
	"penstock/internal/vfs/memfs"
)

func rootOf(fsys vfs.FS) datadir.Dir { return datadir.Dir{FS: fsys, Path: "/"} }

func TestTheCleanStopMarkerIsWrittenAndTakenDurably(t *testing.T) {
	disk := memfs.New()
	leave := func(fsys vfs.FS) error { return leaveCleanStop(rootOf(fsys)) }
	take := func(fsys vfs.FS) error { _, err := takeCleanStop(rootOf(fsys)); return err }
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
		require.True(t, swapped || untouched && !done)
	})
}

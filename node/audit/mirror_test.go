package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/vfs"
	"penstock/node/internal/testbed"
)

func TestTheMirrorHasEachIntentAndEachOutcomeOnce(t *testing.T) {
	w := testbed.New(t)
	path := filepath.Join(t.TempDir(), "audit.jsonl")
	mirror := func() *Mirror {
		return &Mirror{FS: vfs.OS, Path: path, Machine: w.Machine, Logger: slog.New(slog.DiscardHandler)}
	}
	intend := func(n byte) { w.Commit(command.AuditIntent{ID: [16]byte{n}, Actor: "a", Action: "b"}) }
	close := func(n byte) { w.Commit(command.AuditOutcome{ID: [16]byte{n}, Result: fsm.AuditSuccess}) }

	m := mirror()
	intend(1)
	require.NoError(t, m.copy())

	intend(2)
	close(2)
	require.NoError(t, m.copy())
	require.NoError(t, m.copy())

	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteString(`{"seq":9,"op`) // a crash in the middle of a line
	require.NoError(t, err)
	require.NoError(t, f.Close())

	close(1)
	m = mirror()
	require.NoError(t, m.copy())
	intend(3)
	require.NoError(t, m.copy())

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	seen := map[string]int{}
	for _, line := range strings.Split(strings.TrimSpace(string(b)), "\n") {
		var a apitype.AuditRecord
		if json.Unmarshal([]byte(line), &a) == nil {
			seen[a.ID[:2]+a.Result]++
		}
	}
	require.Equal(t, map[string]int{"01": 1, "01success": 1, "02": 1, "02success": 1, "03": 1}, seen)

	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
}

// The lines of a failed write reach the file with the next successful one.
func TestMirrorRetriesTheRecordsOfAFailedWrite(t *testing.T) {
	w := testbed.New(t)
	path := filepath.Join(t.TempDir(), "audit.jsonl")
	m := &Mirror{FS: vfs.OS, Path: path, Machine: w.Machine, Logger: slog.New(slog.DiscardHandler)}
	w.Commit(command.AuditIntent{ID: [16]byte{1}, Actor: "a", Action: "b"})
	require.NoError(t, m.copy())

	w.Commit(command.AuditOutcome{ID: [16]byte{1}, Result: fsm.AuditSuccess})
	w.Commit(command.AuditIntent{ID: [16]byte{2}, Actor: "a", Action: "b"})
	require.NoError(t, os.Rename(path, path+".aside"))
	require.NoError(t, os.Mkdir(path, 0o700)) // cannot be written to
	require.Error(t, m.copy())

	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Rename(path+".aside", path))
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteString(`{"seq":2,"op`) // the part of it that was written
	require.NoError(t, err)
	require.NoError(t, f.Close())

	w.Commit(command.AuditIntent{ID: [16]byte{3}, Actor: "a", Action: "b"})
	require.NoError(t, m.copy())

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	seen := map[string]int{}
	for _, line := range strings.Split(strings.TrimSpace(string(b)), "\n") {
		var a apitype.AuditRecord
		if json.Unmarshal([]byte(line), &a) == nil {
			seen[a.ID[:2]+a.Result]++
		}
	}
	require.Equal(t, map[string]int{"01": 1, "01success": 1, "02": 1, "03": 1}, seen)
}

func intent(n byte) command.Command {
	return command.AuditIntent{ID: [16]byte{n}, Actor: "a", Action: "b"}
}

func outcome(n byte) command.Command {
	return command.AuditOutcome{ID: [16]byte{n}, Result: fsm.AuditSuccess}
}

// recordsIn returns the number and the result of each line that can be read.
func recordsIn(lines []byte) (all []string) {
	for line := range strings.Lines(string(lines)) {
		var a apitype.AuditRecord
		if json.Unmarshal([]byte(line), &a) == nil {
			all = append(all, fmt.Sprint(a.Seq, a.Result))
		}
	}
	return all
}

func mirrorOf(b *testbed.Bed, path string) *Mirror {
	return &Mirror{FS: vfs.OS, Path: path, Machine: b.Machine, Logger: slog.New(slog.DiscardHandler)}
}

func recordsOf(t *testing.T, path string) []string {
	lines, err := os.ReadFile(path)
	require.NoError(t, err)
	return recordsIn(lines)
}

func TestTheMirrorDuplicatesNothingAfterALateOutcomeWithOrWithoutRestarts(t *testing.T) {
	for _, restart := range []bool{false, true} {
		b, path := testbed.New(t), filepath.Join(t.TempDir(), "audit.jsonl")
		m := mirrorOf(b, path)
		for _, step := range []command.Command{intent(1), intent(2), outcome(1), intent(3), outcome(2), outcome(3)} {
			b.Commit(step)
			require.NoError(t, m.copy())
			if restart {
				m = mirrorOf(b, path)
			}
		}
		require.Equal(t, []string{"1", "2", "1success", "3", "2success", "3success"}, recordsOf(t, path))
	}
}

func TestAStoppingMirrorCopiesAllThatIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, path := testbed.New(t), filepath.Join(t.TempDir(), "audit.jsonl")
		ctx, cancel := context.WithCancel(t.Context())
		go mirrorOf(b, path).Run(ctx)
		synctest.Wait()

		b.Commit(intent(1))
		time.Sleep(time.Second)
		synctest.Wait()
		require.Equal(t, []string{"1"}, recordsOf(t, path))

		write(b, 2*mirrorPage+1, "ada", "dlq.replay", fsm.AuditSuccess)
		cancel()
		synctest.Wait()
		require.Len(t, recordsOf(t, path), 1+2*(2*mirrorPage+1))
	})
}

func TestACrashJustBeforeTheEndOfALineSpoilsNoRecord(t *testing.T) {
	b, path := testbed.New(t), filepath.Join(t.TempDir(), "audit.jsonl")
	b.Commit(intent(1))
	require.NoError(t, mirrorOf(b, path).copy())
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.NoError(t, os.Truncate(path, info.Size()-1))

	b.Commit(intent(2))
	require.NoError(t, mirrorOf(b, path).copy())
	require.Equal(t, []string{"1", "2"}, recordsOf(t, path))
}

// failingDisk fails one step of every file.
type failingDisk struct {
	vfs.FS
	step string
}

func (d failingDisk) fails(step string) error {
	return map[string]error{d.step: errors.New(step)}[step]
}

func (d failingDisk) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	return failingFile{f, d}, err
}

func (d failingDisk) Open(name string) (vfs.File, error) {
	if err := d.fails("open"); err != nil {
		return nil, err
	}
	return d.FS.Open(name)
}

type failingFile struct {
	vfs.File
	disk failingDisk
}

func (f failingFile) Sync() error  { return f.disk.fails("sync") }
func (f failingFile) Close() error { return errors.Join(f.File.Close(), f.disk.fails("close")) }

func (f failingFile) Write(p []byte) (int, error) {
	if err := f.disk.fails("write"); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}

func TestARecordCountsAsMirroredOnlyAfterEveryStepOfItsWrite(t *testing.T) {
	for _, step := range []string{"open", "write", "sync", "close"} {
		b, path := testbed.New(t), filepath.Join(t.TempDir(), "audit.jsonl")
		b.Commit(intent(1))
		m := mirrorOf(b, path)
		m.FS = failingDisk{FS: vfs.OS, step: step}
		require.EqualError(t, m.copy(), step)
		require.NoError(t, os.RemoveAll(path)) // nothing of it was durable
		m.FS = vfs.OS
		require.NoError(t, m.copy())
		require.Equal(t, []string{"1"}, recordsOf(t, path), step)
	}
}

func TestMirrorResumesAfterARecordThatEscapingHasMadeVeryLong(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.jsonl")
	line, err := json.Marshal(apitype.AuditRecord{Seq: 7, Reason: strings.Repeat("<", 1<<20)})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, append(line, '\n'), 0o600))

	m := &Mirror{FS: vfs.OS, Path: path}
	require.NoError(t, m.resume())
	require.EqualValues(t, 7, m.last)
}

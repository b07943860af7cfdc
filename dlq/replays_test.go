package dlq

import (
	"bytes"
	"io/fs"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
	"penstock/internal/vfs/memfs"
)

// writtenReplays returns the number of replays that the first record has in its file.
func writtenReplays(t *testing.T, v *Volume) int {
	for _, r := range slices.Backward(storedRecords(t, v)) {
		if r.ID == record(1).ID {
			return r.RedeliveryCount
		}
	}
	require.Fail(t, "the record is in no file")
	return 0
}

// Rewriting a file for each failed replay would be expensive, so NoteReplays buffers them for up to maxReplayWait.
// Readers see them at once.
func TestFailedReplaysAreVisibleAtOnceAndWrittenTogetherLater(t *testing.T) {
	c := &clock{startTime}
	v := open(t, memfs.New(), func(cfg *Config) { cfg.Now = c.Now })
	require.NoError(t, v.Append(t.Context(), records(1, 500)))
	id := record(1).ID
	before := writtenReplays(t, v)

	for n := range 3 {
		require.NoError(t, v.NoteReplays(t.Context(), []Change{failedReplay(id, before+n+1)}))
		c.now = c.now.Add(time.Second)
		require.NoError(t, v.Maintain())
	}
	require.Equal(t, before, writtenReplays(t, v))

	// The file is unchanged, but readers already see the three attempts.
	got, _, err := v.Get(id)
	require.NoError(t, err)
	require.Equal(t, record(1).AttemptCount+3, got.AttemptCount)
	var early, late bytes.Buffer
	_, err = v.Export(t.Context(), &early, nil)
	require.NoError(t, err)

	c.now = c.now.Add(maxReplayWait)
	require.NoError(t, v.Maintain())
	require.Equal(t, before+3, writtenReplays(t, v))
	_, err = v.Export(t.Context(), &late, nil)
	require.NoError(t, err)
	require.Equal(t, late.String(), early.String())
}

// NoteReplays buffers failed replays in memory. They reach the file when the buffer is full, and when the volume
// closes.
func TestFailedReplaysAreWrittenAtTheirLimitAndAtClose(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	id := record(1).ID

	require.NoError(t, v.NoteReplays(t.Context(), slices.Repeat([]Change{failedReplay(id, 8)}, maxUnwrittenReplays)))
	require.Equal(t, 8, writtenReplays(t, v))
	require.Empty(t, v.unwrittenReplays())

	require.NoError(t, v.NoteReplays(t.Context(), []Change{failedReplay(id, 9)}))
	require.NoError(t, v.Close())
	require.Equal(t, 9, writtenReplays(t, open(t, fsys)))
}

func TestSavedReplaysSurviveACrashButNotTheirRecords(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.NoteReplays(t.Context(), []Change{failedReplay(record(1).ID, 2), failedReplay(record(2).ID, 2)}))
	require.NoError(t, v.SaveReplays())
	frozen.Equal(t, "testdata/format/v1/NOTED", []byte(readFile(t, fsys, notedName)))
	want := latestRecords(t, v)

	// Giving up the lock without Close is what a kill does.
	require.NoError(t, v.unlock())
	v.lock, v.replays = nil, nil
	v = open(t, fsys)
	require.Equal(t, want, latestRecords(t, v))

	require.NoError(t, v.Update(t.Context(), resolved(1)))
	require.NoError(t, v.SaveReplays())
	require.NotContains(t, readFile(t, fsys, notedName), record(1).ID)

	require.NoError(t, v.Close())
	_, err := fsys.Stat(v.path(notedName))
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.Equal(t, want[record(2).ID], latestRecords(t, open(t, fsys))[record(2).ID])
}

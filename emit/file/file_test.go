package file

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const batchID = "00112233445566778899aabbccddeeff"

func openSink(t *testing.T, fsys vfs.FS) *Sink {
	t.Helper()
	s, err := Open(fsys, "/data/out", "n1")
	require.NoError(t, err)
	return s
}

// fileNames lists the sink's directory.
func fileNames(t *testing.T, fsys vfs.FS) (out []string) {
	t.Helper()
	entries, err := fsys.ReadDir("/data/out")
	require.NoError(t, err)
	for _, e := range entries {
		out = append(out, e.Name())
	}
	return out
}

func content(t *testing.T, fsys vfs.FS, name string) string {
	t.Helper()
	b, err := vfs.ReadFile(fsys, filepath.Join("/data/out", name))
	require.NoError(t, err)
	return string(b)
}

// recordingFS shows each version of a file as it becomes visible, so that a duplicate shows twice.
func recordingFS(base vfs.FS) (fsys vfs.FS, received func() []string) {
	var mu sync.Mutex
	var got []string
	wrapped := errfs.Wrap(base, nil)
	wrapped.Set(func(op errfs.Op) error {
		if op.Kind != errfs.SyncDir || !strings.HasSuffix(op.Path, "out") {
			return nil
		}
		entries, err := base.ReadDir(op.Path)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		for _, e := range entries {
			if b, err := vfs.ReadFile(base, filepath.Join(op.Path, e.Name())); err == nil {
				got = append(got, string(b))
			}
		}
		return nil
	})
	return wrapped, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return append([]string(nil), got...)
	}
}

// This runs the checks that every sink must pass, against the files that the sink has made visible.
func TestSinkContract(t *testing.T) {
	fsys, received := recordingFS(memfs.New())
	sinktest.Run(t, openSink(t, fsys), received)
}

func TestFileHoldsOneStructuredEventPerLine(t *testing.T) {
	fsys := memfs.New()
	s := openSink(t, fsys)
	c := sinktest.Batch(batchID, sinktest.Awkward...)

	require.True(t, s.Deliver(t.Context(), c).OK)
	require.Equal(t, []string{batchID + ".ndjson"}, fileNames(t, fsys))

	text := content(t, fsys, batchID+".ndjson")
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	require.Len(t, lines, len(sinktest.Awkward))
	for i, line := range lines {
		e, err := event.ParseStructured([]byte(line))
		require.NoError(t, err)
		require.Equal(t, fmt.Sprintf("id-%d", i), e.ID)

		// Data with white space may be rewritten to fit on one line.
		if !strings.ContainsAny(sinktest.Awkward[i], "\n ") {
			require.Equal(t, sinktest.Awkward[i], string(e.Data))
		}
	}
}

func TestRetryOverwritesTheFileWithItself(t *testing.T) {
	fsys := memfs.New()
	c := sinktest.Batch(batchID, "1", "2")
	require.True(t, openSink(t, fsys).Deliver(t.Context(), c).OK)
	first := content(t, fsys, batchID+".ndjson")

	other, err := Open(fsys, "/data/out", "n2") // the emitter moved to another node on shared storage
	require.NoError(t, err)
	require.True(t, other.Deliver(t.Context(), c).OK)

	require.Equal(t, first, content(t, fsys, batchID+".ndjson"))
	require.Len(t, fileNames(t, fsys), 1)
}

func TestCrashAtAnyStepLeavesTheWholeFileOrNone(t *testing.T) {
	base := memfs.New()

	// Before each change to the disk, record what a power cut would leave, with some, none or all of the unsynced data.
	var crashes []*memfs.FS
	fsys := errfs.Wrap(base, func(op errfs.Op) error {
		if op.Kind.Mutates() {
			for seed := range uint64(4) {
				crashes = append(crashes, base.CrashClone(seed, 0.5))
			}
			crashes = append(crashes, base.CrashClone(0, 0), base.CrashClone(0, 1))
		}
		return nil
	})

	c := sinktest.Batch(batchID, sinktest.Awkward...)
	s := openSink(t, fsys)
	require.True(t, s.Deliver(t.Context(), c).OK)
	whole := content(t, base, batchID+".ndjson")
	require.True(t, s.Deliver(t.Context(), c).OK, "the retry succeeds despite crashes")

	acked := base.CrashClone(0, 0)
	require.Equal(t, whole, content(t, acked, batchID+".ndjson"), "durable once delivered")

	// After each of those crashes the file is whole or absent, and a retry completes it.
	require.Greater(t, len(crashes), 40)
	for i, crashed := range crashes {
		entries, err := crashed.ReadDir("/data/out")
		if err != nil {
			continue // before the directory was made
		}
		for _, e := range entries {
			if e.Name() == batchID+".ndjson" {
				require.Equal(t, whole, content(t, crashed, e.Name()), "crash %d", i)
			}
		}

		again := openSink(t, crashed)
		require.True(t, again.Deliver(t.Context(), c).OK)
		require.Equal(t, whole, content(t, crashed, batchID+".ndjson"))
	}
}

// A Run abandons an attempt that hangs in an fsync, and the next Run on this node writes the same batch.
func TestAnAbandonedAttemptDoesNotPublishTheUnfinishedFileOfItsSuccessor(t *testing.T) {
	hangs, resume, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	base := memfs.New()
	batch := sinktest.Batch(batchID, "1", "2")

	var published string
	var syncs, writes atomic.Int32
	fsys := errfs.Wrap(base, func(op errfs.Op) error {
		switch {
		case op.Kind == errfs.Sync && syncs.Add(1) == 1:
			close(hangs)
			<-resume
		case op.Kind == errfs.Write && writes.Add(1) == 2: // The successor has opened its file.
			close(resume)
			<-ended
			published = content(t, base, batchID+suffix)
		}
		return nil
	})

	abandoned := openSink(t, fsys)
	go func() {
		defer close(ended)
		abandoned.Deliver(t.Context(), batch)
	}()
	<-hangs

	successor := openSink(t, fsys)
	require.Len(t, fileNames(t, base), 1, "the file of a running attempt is no leftover")
	require.True(t, successor.Deliver(t.Context(), batch).OK)

	require.Equal(t, 2, strings.Count(published, "\n"), "a file with its final name is complete")
	require.Equal(t, []string{batchID + suffix}, fileNames(t, base))
}

// A change of the transform stops the Run, which abandons an attempt that hangs in an fsync. The next Run then delivers the
// same batch with other content.
func TestAnAbandonedAttemptDoesNotReplaceTheFileThatItsSuccessorHasDelivered(t *testing.T) {
	hangs, resume, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	base := memfs.New()

	var syncs atomic.Int32
	fsys := errfs.Wrap(base, func(op errfs.Op) error {
		if op.Kind == errfs.Sync && syncs.Add(1) == 1 {
			close(hangs)
			<-resume
		}
		return nil
	})

	ctx, abandon := context.WithCancel(t.Context())
	abandoned := openSink(t, fsys)
	go func() {
		defer close(ended)
		abandoned.Deliver(ctx, sinktest.Batch(batchID, `"old transform"`))
	}()
	<-hangs
	abandon()

	res := openSink(t, fsys).Deliver(t.Context(), sinktest.Batch(batchID, `"new transform"`))
	close(resume)
	<-ended

	require.True(t, res.OK, res.Reason)
	require.Contains(t, content(t, base, batchID+suffix), "new transform")
	require.Equal(t, []string{batchID + suffix}, fileNames(t, base))
}

// An at-most-once batch gets no second attempt, so giving up after the fsync would lose it.
func TestAnAttemptThatIsCutOffDuringItsFsyncStillDeliversIfNoOtherHas(t *testing.T) {
	ctx, cutOff := context.WithCancel(t.Context())
	base := memfs.New()
	fsys := errfs.Wrap(base, func(op errfs.Op) error {
		if op.Kind == errfs.Sync {
			cutOff()
		}
		return nil
	})

	res := openSink(t, fsys).Deliver(ctx, sinktest.Batch(batchID, "1"))

	require.Error(t, ctx.Err())
	require.True(t, res.OK, res.Reason)
	require.Equal(t, []string{batchID + suffix}, fileNames(t, base))
}

// Two emitters may reach one directory by different paths, and one of them may start while the other is writing.
func TestTheFileOfARunningAttemptIsNoLeftoverUnderAnotherPath(t *testing.T) {
	dir := t.TempDir()
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, link))

	fsys := errfs.Wrap(vfs.OS, func(op errfs.Op) error {
		if op.Kind != errfs.Rename {
			return nil
		}
		_, err := Open(vfs.OS, link, "n1")
		return err
	})
	s, err := Open(fsys, dir, "n1")
	require.NoError(t, err)

	res := s.Deliver(t.Context(), sinktest.Batch(batchID, "1"))
	require.True(t, res.OK, res.Reason)
}

func TestTemporaryFilesThatCannotBeRemovedDoNotPileUp(t *testing.T) {
	base := memfs.New()
	s := openSink(t, errfs.Wrap(base, func(op errfs.Op) error {
		if op.Kind == errfs.Rename || op.Kind == errfs.Remove {
			return errors.New("operation not permitted")
		}
		return nil
	}))

	for range 5 {
		require.False(t, s.Deliver(t.Context(), sinktest.Batch(batchID, "1")).OK)
	}
	require.Len(t, fileNames(t, base), 1)

	openSink(t, base)
	require.Empty(t, fileNames(t, base), "the next Run removes the file, even in the same process")
}

// Opening a sink deletes the temporary files that a crashed process of this node has left. Their names have the form
// .BATCH.NUMBER~NODE~PROCESS plus a suffix.
func TestLeftoversOfAnEarlierProcessAreRemovedAndNothingElse(t *testing.T) {
	fsys := memfs.New()
	openSink(t, fsys)
	put := func(name string) {
		require.NoError(t, vfs.WriteFileAtomic(fsys, filepath.Join("/data/out", name), []byte("x"), 0o644))
	}

	keep := []string{
		batchID + ".ndjson", "notes.txt", ".hidden",
		"." + batchID + ".0~n2~aaaaaaaaaaaa" + tmpSuffix,   // another node's, on shared storage
		"." + batchID + ".0~x.n1~aaaaaaaaaaaa" + tmpSuffix, // a node whose name ends like ours
		"." + batchID + ".0~n10~aaaaaaaaaaaa" + tmpSuffix,  // or begins like it
		batchID + "~n1~aaaaaaaaaaaa" + tmpSuffix, "." + batchID + "~n1~notes",
	}
	for _, name := range keep {
		put(name)
	}

	// Only this one is a temporary file of an earlier process on this node.
	put("." + batchID + ".0~n1~aaaaaaaaaaaa" + tmpSuffix)

	openSink(t, fsys)
	require.ElementsMatch(t, keep, fileNames(t, fsys))
}

// A disk error at any step of writing a file is a transient failure and leaves no temporary file. The next attempt succeeds.
func TestDiskFaultsAreTransientLeaveNothingBehindAndPass(t *testing.T) {
	noSpace := errors.New("no space left on device")
	for _, op := range []struct {
		kind    errfs.Kind
		pattern string
		err     error
	}{
		{kind: errfs.Open, pattern: "*.tmp", err: noSpace},
		{kind: errfs.Write, pattern: "*.tmp", err: noSpace},
		{kind: errfs.Write, pattern: "*.tmp", err: &errfs.Short{Bytes: 7, Err: noSpace}},
		{kind: errfs.Sync, pattern: "*.tmp", err: noSpace},
		{kind: errfs.Close, pattern: "*.tmp", err: noSpace},
		{kind: errfs.Rename, pattern: "*", err: noSpace},
		{kind: errfs.SyncDir, pattern: "out", err: noSpace},
	} {
		base := memfs.New()
		fsys := errfs.Wrap(base, nil)
		s := openSink(t, fsys)
		fsys.Set(errfs.OnNth(op.kind, op.pattern, 1, op.err, nil))
		c := sinktest.Batch(batchID, "1")

		res := s.Deliver(t.Context(), c)
		require.False(t, res.OK, "%v", op)
		require.Equal(t, delivery.ClassTransient, res.Class)
		require.Contains(t, res.Reason, "no space left")
		require.NotContains(t, res.Reason, "/data", "reasons are the same on all nodes")
		for _, name := range fileNames(t, base) {
			require.Equal(t, batchID+".ndjson", name, "%v", op)
		}

		require.True(t, s.Deliver(t.Context(), c).OK)
	}
}

// A file is named after its batch's id. If the id cannot be a file name, no retry can help, so the failure has the class
// poison.
func TestIDThatIsNotAValidFileNameIsPoison(t *testing.T) {
	s := openSink(t, memfs.New())
	for _, bad := range []string{"", "../x", "a/b", "a\x00"} {
		require.Equal(t, delivery.ClassPoison, s.Deliver(t.Context(), sinktest.Batch(bad, "1")).Class)
	}
}

// An attempt whose context is already cancelled fails, and creates no file.
func TestCutOffBeforeItBeganWritesNothing(t *testing.T) {
	fsys := memfs.New()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	require.False(t, openSink(t, fsys).Deliver(ctx, sinktest.Batch(batchID, "1")).OK)
	require.Empty(t, fileNames(t, fsys))
}

// A large batch is written in pieces, so memory does not grow with its size. It can be cut off between pieces.
func TestALargeBatchIsWrittenInPieces(t *testing.T) {
	large := func() *sink.Batch {
		var data []string
		for i := range 5000 {
			data = append(data, fmt.Sprintf(`{"n":%d,"text":"%s"}`, i, strings.Repeat("x", 1000)))
		}
		return sinktest.Batch(batchID, append(data, `"`+strings.Repeat("y", 1<<20)+`"`, "1")...)
	}

	base := memfs.New()
	writes := 0
	most := 0
	fsys := errfs.Wrap(base, nil)
	fsys.Set(func(op errfs.Op) error {
		if op.Kind == errfs.Write {
			writes++
		}
		return nil
	})

	s := openSink(t, fsys)
	c := large()
	require.True(t, s.Deliver(t.Context(), c).OK)
	var want []byte
	for i := range c.Deliveries {
		want = append(c.Deliveries[i].Event.AppendStructured(want), '\n')
	}
	require.Equal(t, string(want), content(t, base, batchID+".ndjson"))
	require.Greater(t, writes, 15)

	// Without the huge event, no write exceeds a piece by more than one line.
	lines := writerFunc(func(b []byte) (int, error) {
		most = max(most, len(b))
		return len(b), nil
	})
	require.NoError(t, new(Sink).writeLines(t.Context(), lines, c.Deliveries[:5000]))
	require.Less(t, most, pieceBytes+2000)

	// Cancel the next attempt at its first write.
	ctx, cancel := context.WithCancel(t.Context())
	fsys.Set(func(op errfs.Op) error {
		if op.Kind == errfs.Write {
			cancel()
		}
		return nil
	})
	require.NoError(t, base.Remove("/data/out/"+batchID+".ndjson"))
	require.Equal(t, cutOff, s.Deliver(ctx, c))
	require.Empty(t, fileNames(t, base), "no file is left")
}

type writerFunc func(b []byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func TestOtherUsersCannotReadTheArchive(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "archive")
	s, err := Open(vfs.OS, dir, "n1")
	require.NoError(t, err)
	require.True(t, s.Deliver(t.Context(), &sink.Batch{ID: batchID, Deliveries: []sink.Delivery{{Event: event.Event{ID: "a"}}}}).OK)

	for _, path := range []string{dir, filepath.Join(dir, batchID+suffix)} {
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o007, path)
	}
}

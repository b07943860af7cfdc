package wal

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

// repairedFixture is the log in testdata/format/repaired. It has a repaired segment with one hole, and blocks that
// count their records. Each header repeats the previous one, and the mark repeats the newest.
func repairedFixture(t *testing.T, fsys vfs.FS, dir string) (want []*raft.Log, hole uint64) {
	t.Helper()
	cfg := testConfig(t, fsys)
	cfg.SegmentBytes = 4 * blockSize
	cfg.AllowDamage = true
	l, err := Open(dir, cfg)
	require.NoError(t, err)

	for i := uint64(1); i <= 4; i++ {
		e := entry(i, term2, int(i)*1200)
		require.NoError(t, l.StoreLog(e))
		want = append(want, e)
	}
	require.NoError(t, l.Close())

	// Damage the payloads of entries 1 and 2.
	at := map[uint64]int64{}
	require.NoError(t, Walk(fsys, dir, func(r Record) error {
		at[r.Index] = r.Offset
		return nil
	}))
	f, err := fsys.OpenFile(filepath.Join(dir, segmentName(1)), os.O_RDWR, 0)
	require.NoError(t, err)
	for _, index := range []uint64{1, 2} {
		b := make([]byte, 1)
		_, err = f.ReadAt(b, at[index]+100)
		require.NoError(t, err)
		b[0] ^= 1
		_, err = f.WriteAt(b, at[index]+100)
		require.NoError(t, err)
	}
	require.NoError(t, f.Close())

	// Repair entry 1, and leave a hole for entry 2.
	l, err = Open(dir, cfg)
	require.NoError(t, err)
	require.NoError(t, l.Repair([]*raft.Log{want[0]}))
	require.NoError(t, l.LeaveHoles(2))
	require.NoError(t, l.Close())
	return want, 2
}

// keepOnlyLogFiles removes the spares and the lock from a new fixture.
func keepOnlyLogFiles(t *testing.T, dir string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	require.NoError(t, err)

	for _, file := range files {
		if _, isSegment := parseName(file.Name(), segmentPrefix); !isSegment && file.Name() != markName {
			require.NoError(t, os.Remove(filepath.Join(dir, file.Name())))
		}
	}
}

// installFixture copies the files of a directory in testdata/format to the log's directory.
func installFixture(t *testing.T, fsys vfs.FS, name string) {
	t.Helper()
	require.NoError(t, fsys.MkdirAll(testDir, 0o700))
	dir := filepath.Join("testdata", "format", name)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)

	for _, file := range files {
		content, err := os.ReadFile(filepath.Join(dir, file.Name()))
		require.NoError(t, err)
		require.NoError(t, vfs.WriteFileAtomic(fsys, filepath.Join(testDir, file.Name()), content, 0o600))
	}
}

// Every release must read the committed files of a repaired log. They include a hole, which is a placeholder that keeps
// only the term and checksum of a lost entry, and it must still be repairable.
func TestRepairedFormatDecodesForEver(t *testing.T) {
	golden := filepath.Join("testdata", "format", "repaired")
	if frozen.Missing(t, golden) {
		repairedFixture(t, vfs.OS, golden)
		keepOnlyLogFiles(t, golden)
	}

	want, hole := repairedFixture(t, memfs.New(), testDir)
	fsys := memfs.New()
	installFixture(t, fsys, "repaired")

	l := openDamaged(t, fsys)
	damage := l.Damage()
	require.Len(t, damage, 1)
	lost := want[hole-1]
	require.Equal(t, Damage{
		Kind:       DamageHole,
		File:       filepath.Join(testDir, segmentName(1)),
		Offset:     damage[0].Offset,
		First:      hole,
		Last:       hole,
		Known:      true,
		Term:       lost.Term,
		PayloadCRC: PayloadCRC(lost),
		Err:        errHole,
	}, damage[0])
	require.Equal(t, kindRepair, l.mu.segs[0].kind)
	require.NotZero(t, l.mu.segs[1].prevCopy.start, "the second header repeats the first")

	require.NoError(t, l.Repair([]*raft.Log{lost}))
	require.Empty(t, l.Damage())
	for _, e := range want {
		requireEntry(t, l, e)
	}
	require.NoError(t, l.Close())
}

// Every release must read the committed files of a log that was reset to index 100, and then got two prepended segments.
// The oldest one must still have room for another.
func TestPrependedFormatDecodesForEver(t *testing.T) {
	oldest, older, appended := entries(96, 97, term1, 500), entries(98, 100, term2, 1500), entries(101, 102, term2, 700)

	golden := filepath.Join("testdata", "format", "prepended")
	if frozen.Missing(t, golden) {
		cfg := testConfig(t, vfs.OS)
		cfg.SegmentBytes = MinSegmentBytes
		l, err := Open(golden, cfg)
		require.NoError(t, err)

		require.NoError(t, l.Reset(100, term2))
		require.NoError(t, l.StoreLogs(appended))
		require.NoError(t, l.Prepend(older, term1))
		require.NoError(t, l.Prepend(oldest, term1))
		require.NoError(t, l.Close())
		keepOnlyLogFiles(t, golden)
	}

	fsys := memfs.New()
	installFixture(t, fsys, "prepended")
	l := mustOpen(t, fsys)

	requireRange(t, l, 96, 102)
	for _, e := range slices.Concat(oldest, older, appended) {
		requireEntry(t, l, e)
	}
	require.Equal(t, []PrependedSegment{{Next: 98, Bytes: 2 * blockSize}, {Next: 101, Bytes: 3 * blockSize}}, l.Prepended())
	require.NoError(t, l.Prepend(entries(95, 95, term1, 1), term1))
}

package checkpoint

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/internal/testkit/mount"
	"penstock/internal/testkit/systems"
)

// A burst inflates the file. After its rows are deleted, most pages are free. A commit must not write the list of
// free pages: a small checkpoint writes as little as before, and the file stops growing.
func TestABurstDoesNotSlowTheCheckpointsAfterIt(t *testing.T) {
	systems.Only(t)
	path := filepath.Join(t.TempDir(), "fsm.db")
	s, err := Open(path, Config{})
	require.NoError(t, err)
	defer s.Close()

	// rows returns n rows with values of that size. A size of 0 deletes them.
	rows := func(table uint8, from, n, size int) (all []fsm.Row) {
		for i := range n {
			r := fsm.Row{Table: table, Key: binary.BigEndian.AppendUint64(nil, uint64(from+i))}
			if size > 0 {
				r.Value = make([]byte, size)
			}
			all = append(all, r)
		}
		return all
	}

	// small writes 50 small checkpoints, and returns the mean bytes of pages that they allocate.
	small := func() (written int64, times []time.Duration) {
		stats := s.mu.file.db.Stats().TxStats
		for range 50 {
			began := time.Now()
			require.NoError(t, s.Write([]byte("head"), rows(3, 0, 20, 100)))
			times = append(times, time.Since(began))
		}
		now := s.mu.file.db.Stats().TxStats
		return (now.GetPageAlloc() - stats.GetPageAlloc()) / 50, times
	}
	before, calm := small()

	for i := range 20 { // 200 MiB
		require.NoError(t, s.Write([]byte("head"), rows(13, i*100, 100, 100<<10)))
	}
	require.NoError(t, s.Write([]byte("head"), rows(13, 0, 2000, 0)))
	burst, err := os.Stat(path)
	require.NoError(t, err)
	require.Greater(t, burst.Size(), int64(100<<20))

	after, again := small()
	t.Logf("a small checkpoint allocates %d bytes of pages before the burst and %d after it; median %v and %v", before, after, median(calm), median(again))
	require.LessOrEqual(t, after, before*2)

	for i := range 5 {
		require.NoError(t, s.Write([]byte("head"), rows(13, i*100, 100, 100<<10)))
		require.NoError(t, s.Write([]byte("head"), rows(13, i*100, 100, 0)))
	}
	now, err := os.Stat(path)
	require.NoError(t, err)
	require.LessOrEqual(t, now.Size(), burst.Size(), "free pages are used again")
}

// A write reports that the disk is full. The file keeps its content, and accepts the whole write once there is space.
func TestStoreSurvivesAFullDisk(t *testing.T) {
	systems.Only(t)
	dir := t.TempDir()
	mount.SmallDisk(t, dir, 32)
	s, err := Open(filepath.Join(dir, "fsm.db"), Config{})
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, s.Write([]byte("one"), oneRow(1, 100)))

	// Another file takes all the remaining space.
	filler, err := os.Create(filepath.Join(dir, "filler"))
	require.NoError(t, err)
	for err == nil {
		_, err = filler.Write(make([]byte, 4<<10))
	}
	require.NoError(t, filler.Close())

	require.ErrorIs(t, s.Write([]byte("two"), oneRow(2, 4<<20)), fsm.ErrNoSpace)
	head, rows := everything(t, s)
	require.Equal(t, "one", head)
	require.Len(t, rows, 1)

	require.NoError(t, os.Remove(filler.Name()))
	require.NoError(t, s.Write([]byte("two"), oneRow(2, 4<<20)))

	require.NoError(t, s.Close())
	s, err = Open(filepath.Join(dir, "fsm.db"), Config{})
	require.NoError(t, err)
	defer s.Close()
	head, rows = everything(t, s)
	require.Equal(t, "two", head)
	require.Len(t, rows, 2)
}

func oneRow(n byte, size int) []fsm.Row {
	return []fsm.Row{{Table: 3, Key: []byte{n}, Value: make([]byte, size)}}
}

// The store estimates the space of a write before it begins, and never too low. Without that space it changes nothing.
// A file with many free pages needs no more space.
func TestWriteStaysWithinItsSpaceEstimate(t *testing.T) {
	systems.Only(t)
	path := filepath.Join(t.TempDir(), "fsm.db")
	var space int64 // free on the disk
	asked := 0      // how often the store has looked at it
	s, err := Open(path, Config{FreeSpace: func() int64 { asked++; return space }})
	require.NoError(t, err)
	defer s.Close()

	taken := func() (used, all int64) {
		used, free, page := s.mu.file.pages()
		return used * page, (used + free) * page
	}

	require.ErrorIs(t, s.Write([]byte("one"), oneRow(1, 1<<20)), fsm.ErrNoSpace)
	head, rows := everything(t, s)
	require.Empty(t, head)
	require.Empty(t, rows)

	// With enough space, random writes and deletions never grow the file by more than was estimated.
	space = math.MaxInt64
	chance := rand.New(rand.NewPCG(1, 2))
	var grew, estimated int64
	for i := range 300 {
		var rows []fsm.Row
		size, at := 0, chance.IntN(1<<16)
		for j := range 1 + chance.IntN(400) {
			r := fsm.Row{Table: uint8(3 + i%3), Key: binary.BigEndian.AppendUint32(nil, uint32(at+j*chance.IntN(50)))}
			if chance.IntN(4) > 0 {
				r.Value = make([]byte, 1<<chance.IntN(13))
			}
			size += len(r.Key) + len(r.Value)
			rows = append(rows, r)
		}
		slices.SortFunc(rows, func(a, b fsm.Row) int { return bytes.Compare(a.Key, b.Key) })

		need := s.mu.file.growth(int64(len(rows)), int64(size))
		_, most := s.Size(int64(size))
		_, before := taken()
		require.NoError(t, s.Write([]byte("head"), rows))

		used, after := taken()
		if need > 0 {
			require.LessOrEqual(t, after-before, need, "write %d of %d rows, %d bytes", i, len(rows), size)
		}
		require.LessOrEqual(t, after-before, most)
		reported, _ := s.Size(0)
		require.Equal(t, used, reported)
		grew += after - before
		estimated += need
	}
	require.Positive(t, grew)
	require.GreaterOrEqual(t, estimated, grew)

	// Overwriting a large row and deleting small ones leaves free pages in the file.
	var gone []fsm.Row
	for n := range uint32(100) {
		gone = append(gone, fsm.Row{Table: 4, Key: binary.BigEndian.AppendUint32(nil, n)})
	}
	for range 3 {
		require.NoError(t, s.Write([]byte("big"), oneRow(9, 2<<20)))
	}
	require.NoError(t, s.Write([]byte("gone"), append(gone, fsm.Row{Table: 9, Key: []byte{9}})))

	space, asked = 0, 0
	require.NoError(t, s.Write([]byte("small"), oneRow(8, 1000)))
	require.Zero(t, asked, "the free pages of the file are enough")
}

// everything returns the head, and the size of each row by its key.
func everything(t *testing.T, s *Store) (head string, rows map[string]int) {
	t.Helper()
	v, err := s.View()
	require.NoError(t, err)
	defer v.Close()
	rows = map[string]int{}
	require.NoError(t, v.Rows(func(r fsm.Row) error { rows[string(r.Key)] = len(r.Value); return nil }))
	return string(v.Head()), rows
}

// With a limited address space, a write that grows the file replaces its memory map. A concurrent request for the size
// once read the old map and crashed the process.
func TestSizeIsSafeWhileAWriteGrowsTheFile(t *testing.T) {
	limitAddressSpace(t)
	s, err := Open(filepath.Join(t.TempDir(), "fsm.db"), Config{})
	require.NoError(t, err)
	defer s.Close()

	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range byte(40) {
			if !assert.NoError(t, s.Write([]byte("head"), oneRow(i, 1<<20))) {
				return
			}
		}
	}()

	for asked := 0; ; asked++ {
		select {
		case <-done:
			require.Positive(t, asked)
			return
		default:
			used, _ := s.Size(1)
			require.GreaterOrEqual(t, used, int64(0))
		}
	}
}

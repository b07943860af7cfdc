package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/formats"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

// image is a directory's files, to be changed byte by byte.
type image map[string][]byte

// takeImage reads the log's files.
func takeImage(t testing.TB, fsys vfs.FS) image {
	t.Helper()
	img := image{}
	dir, err := fsys.ReadDir(testDir)
	require.NoError(t, err)
	for _, e := range dir {
		if strings.HasSuffix(e.Name(), tmpSuffix) {
			continue // The preparer is still writing this file.
		}
		img[e.Name()], err = vfs.ReadFile(fsys, filepath.Join(testDir, e.Name()))
		require.NoError(t, err)
	}
	return img
}

// toDisk makes a fresh file system of the image, all of it durable.
func (img image) toDisk(t testing.TB) *memfs.FS {
	t.Helper()
	fsys := memfs.New()
	require.NoError(t, fsys.MkdirAll(testDir, 0o700))
	for name, b := range img {
		f, err := fsys.OpenFile(filepath.Join(testDir, name), os.O_RDWR|os.O_CREATE, 0o600)
		require.NoError(t, err)
		_, err = f.Write(b)
		require.NoError(t, err)
		require.NoError(t, f.Sync())
		require.NoError(t, f.Close())
	}
	require.NoError(t, fsys.SyncDir(testDir))
	return fsys
}

// with returns a copy of the image in which change has been applied to one file.
func (img image) with(name string, change func(b []byte) []byte) image {
	out := image{}
	for n, b := range img {
		out[n] = b
	}
	out[name] = change(append([]byte(nil), img[name]...))
	return out
}

// openAndCompare opens the image and compares it with the model. It returns Open's error, or the difference.
func (img image) openAndCompare(t testing.TB, m *model) (rec Recovery, err error) {
	t.Helper()
	l, err := Open(testDir, testConfig(t, img.toDisk(t)))
	if err != nil {
		return Recovery{}, err
	}
	defer func() { require.NoError(t, l.Close()) }()
	if err := m.check(l, anyPrefix); err != nil {
		return l.Recovery(), fmt.Errorf("silently different: %w", err)
	}
	return l.Recovery(), nil
}

// threeSegments is a log of three segments with a truncated suffix. Its payloads are empty, all zeros, or larger than a
// block. No mark covers its last batch, which has three entries in two blocks. It returns the files and the model, each before
// and after that batch.
func threeSegments(t testing.TB) (before, after image, m, mAfter *model) {
	t.Helper()
	fsys := memfs.New()
	l, err := Open(testDir, testConfig(t, fsys))
	require.NoError(t, err)

	m = newModel()

	// store appends one batch. A negative size stands for a payload of zeros.
	store := func(term uint64, sizes ...int) {
		var logs []*raft.Log
		for i, size := range sizes {
			e := entry(m.last+1+uint64(i), term, max(size, -size))
			if size < 0 {
				clear(e.Data)
			}
			logs = append(logs, e)
		}
		require.NoError(t, l.StoreLogs(logs))
		m.store(logs)
	}

	store(1, 0, 100, -600, 5000)
	store(1, -4096, 7000)
	store(1, 300, 300, 9000) // rolls
	require.NoError(t, l.DeleteRange(8, 9))
	m.cut(8)
	store(2, 4000, -5000, 0)

	before = takeImage(t, fsys)
	mAfter = m.clone()
	logs := entries(m.last+1, m.last+3, term2, 2500)
	require.NoError(t, l.StoreLogs(logs))
	mAfter.store(logs)
	after = takeImage(t, fsys)

	require.NoError(t, l.Close())
	require.Equal(t, 3, l.Stats().Segments)
	return before, after, m, mAfter
}

// lastBatch returns the segment in which the two images differ, and the byte range of the blocks that differ.
func lastBatch(before, after image) (name string, from, to int) {
	for n, b := range after {
		if _, ok := parseName(n, segmentPrefix); !ok || string(before[n]) == string(b) {
			continue
		}
		name = n
		for from = 0; b[from] == before[n][from]; from++ {
		}
		for to = len(b); b[to-1] == before[n][to-1]; to-- {
		}
	}
	return name, from / blockSize * blockSize, (to + blockSize - 1) / blockSize * blockSize
}

// withSectors returns the files as a power cut during the last batch could leave them. Bit s of written says whether
// sector s of the batch has reached the disk.
func withSectors(before, after image, written uint64) image {
	name, from, to := lastBatch(before, after)
	return after.with(name, func(b []byte) []byte {
		for s := range (to - from) / sectorSize {
			if written>>s&1 == 0 {
				at := from + s*sectorSize
				copy(b[at:at+sectorSize], before[name][at:])
			}
		}
		return b
	})
}

// rawSegment lets a test change single bytes of a segment and scan it again,
// without the rest of Open.
type rawSegment struct {
	f   vfs.File
	hdr segmentHeader
}

func newRawSegment(t testing.TB, content []byte) *rawSegment {
	t.Helper()
	f, err := memfs.New().Create("/seg")
	require.NoError(t, err)
	r := &rawSegment{f: f}
	r.write(t, 0, content)
	require.NoError(t, r.hdr.decode(content))
	return r
}

func (r *rawSegment) write(t testing.TB, at int, b []byte) {
	t.Helper()
	_, err := r.f.WriteAt(b, int64(at))
	require.NoError(t, err)
}

func (r *rawSegment) scan(t testing.TB) (found, error) {
	t.Helper()
	s, err := newScanner(r.f, "seg", r.hdr)
	require.NoError(t, err)
	return s.scan(0)
}

// A last batch that was written only up to some byte is dropped whole. The exception is a tear inside the 8-byte tag
// that ends each sector and shows whether it was written. No power cut causes that, so it may count as damage.
func TestRecoverDropsTornTail(t *testing.T) {
	before, after, _, _ := threeSegments(t)
	name, from, to := lastBatch(before, after)
	require.Equal(t, 2*blockSize, to-from)
	raw := newRawSegment(t, after[name])
	whole, err := raw.scan(t)
	require.NoError(t, err)

	// Undo the write byte by byte, from its end.
	torn := 0
	for cut := to - 1; cut >= from; cut-- {
		raw.write(t, cut, before[name][cut:cut+1])
		got, err := raw.scan(t)

		switch {
		case string(before[name][cut:to]) == string(after[name][cut:to]):
			// The undone bytes had these values anyway.
			require.NoError(t, err, "cut at %d", cut)
			require.Equal(t, whole.n, got.n)
		case cut%sectorSize > sectorData && err != nil:
			// The cut is inside a tag.
			var damage *DamageError
			require.ErrorAs(t, err, &damage, "cut at %d", cut)
		default:
			require.NoError(t, err, "cut at %d", cut)
			require.Equal(t, whole.n-3, got.n, "all three entries of the batch are dropped")
			if got.torn.torn {
				torn++
			}
		}
	}

	require.NotZero(t, torn)
}

// Open drops a last batch that was written only up to some sector. The log then accepts new entries, and a second start
// finds those and not the torn ones.
func TestLogAcceptsAppendsAfterATornTail(t *testing.T) {
	before, after, m, _ := threeSegments(t)
	name, from, to := lastBatch(before, after)
	for cut := from + sectorSize; cut < to; cut += sectorSize {
		fsys := after.with(name, func(b []byte) []byte {
			copy(b[cut:], before[name][cut:])
			return b
		}).toDisk(t)

		m := m.clone()
		for range 2 {
			l, err := Open(testDir, testConfig(t, fsys))
			require.NoError(t, err)
			require.NoError(t, m.check(l, anyPrefix))

			logs := entries(m.last+1, m.last+2, 7, 700)
			require.NoError(t, l.StoreLogs(logs))
			m.store(logs)
			require.NoError(t, m.check(l, anyPrefix))
			require.NoError(t, l.Close())
		}
	}
}

// A power cut may persist any subset of the last batch's sectors. The log must open without that batch (the model m)
// unless all were written (mAfter).
func TestRecoverDropsAnySubsetOfSectors(t *testing.T) {
	before, after, m, mAfter := threeSegments(t)
	_, from, to := lastBatch(before, after)
	allSectors := uint64(1)<<((to-from)/sectorSize) - 1

	// A prime step samples the incomplete subsets.
	for set := uint64(0); set < allSectors; set += 397 {
		_, err := withSectors(before, after, set).openAndCompare(t, m)
		require.NoError(t, err, "sectors %b", set)
	}

	_, err := withSectors(before, after, allSectors).openAndCompare(t, mAfter)
	require.NoError(t, err)
}

// An incomplete last batch is normally dropped as a torn write. Once the mark file has recorded it as durable, it may
// have been acknowledged, so Open must report damage.
func TestTornBatchBelowTheMarkIsDamage(t *testing.T) {
	before, after, m, mAfter := threeSegments(t)
	name, from, to := lastBatch(before, after)

	fsys := after.toDisk(t)
	l, err := Open(testDir, testConfig(t, fsys)) // Open writes the mark
	require.NoError(t, err)
	require.NoError(t, mAfter.check(l, anyPrefix))
	require.NoError(t, l.Close())
	marked := takeImage(t, fsys)

	for cut := from; cut < to; cut += sectorSize {
		img := marked.with(name, func(b []byte) []byte {
			copy(b[cut:], before[name][cut:])
			return b
		})

		_, err := img.openAndCompare(t, m)
		var damage *DamageError
		require.ErrorAs(t, err, &damage, "cut at %d", cut)
		require.Equal(t, m.last+1, damage.Index)
	}
}

// TestFlippedBitIsNeverSilent flips sampled bits of every file. The log is identical, or Open names the damage. It
// never comes back shorter or different.
func TestFlippedBitIsNeverSilent(t *testing.T) {
	before, after, _, m := threeSegments(t)
	name, from, to := lastBatch(before, after)
	step := 1999 // A prime reaches different bits in each sector.
	if testing.Short() {
		step = 9973
	}

	damaged := map[DamageKind]int{}
	for file, content := range after {
		for bit := 3; bit < 8*len(content); bit += step {
			flipped := after.with(file, func(b []byte) []byte {
				b[bit/8] ^= 1 << (bit % 8)
				return b
			})

			_, err := flipped.openAndCompare(t, m)
			var damage *DamageError
			if err != nil {
				require.True(t, errors.As(err, &damage), "%s bit %d: %v", file, bit, err)
				require.Equal(t, file, filepath.Base(damage.File))
				damaged[damage.Kind]++
			}

			if inLastBatch := file == name && bit/8 >= from && bit/8 < to; inLastBatch {
				require.Error(t, err, "a flip in the last batch at byte %d went unnoticed", bit/8)
			}
		}
	}

	require.NotZero(t, damaged[DamageBlock])
	t.Log(damaged)
}

// A torn last batch is dropped silently, so no flipped bit in a complete one may make it look torn. Each must be
// reported as damage.
func TestEveryBitOfALastBatchIsGuarded(t *testing.T) {
	systems.Only(t)
	fsys := memfs.New()
	l, err := Open(testDir, testConfig(t, fsys))
	require.NoError(t, err)
	require.NoError(t, l.StoreLogs(entries(1, 3, term1, 100)))
	name := filepath.Base(l.tail().path)
	require.NoError(t, l.Close())
	raw, err := vfs.ReadFile(fsys, filepath.Join(testDir, name))
	require.NoError(t, err)

	// Flip and restore each bit of block 1, which holds the batch.
	seg := newRawSegment(t, raw)
	for bit := blockSize * 8; bit < 2*blockSize*8; bit++ {
		seg.write(t, bit/8, []byte{raw[bit/8] ^ 1<<(bit%8)})
		_, err = seg.scan(t)
		var damage *DamageError
		require.ErrorAs(t, err, &damage, "bit %d", bit)
		seg.write(t, bit/8, raw[bit/8:bit/8+1])
	}
}

// Each file of the log is removed or cut short in turn.
func TestLostFileIsDamage(t *testing.T) {
	_, after, _, m := threeSegments(t)
	for name := range after {
		if _, ok := parseName(name, segmentPrefix); !ok && name != markName {
			continue
		}

		_, err := after.without(name).openAndCompare(t, m)
		var damage *DamageError
		require.ErrorAs(t, err, &damage, name)
		require.Equal(t, name, filepath.Base(damage.File))

		// A shorter file may be harmless. Open then succeeds, and the log must equal the model.
		for _, size := range []int{0, 1, 4095, 4096, 5000, 8192, len(after[name]) - 1} {
			_, err := after.with(name, func(b []byte) []byte { return b[:min(size, len(b))] }).openAndCompare(t, m)
			if err != nil {
				require.ErrorAs(t, err, &damage, "%s cut to %d: %v", name, size, err)
			}
		}
	}
}

// A file with a higher format version and a valid checksum comes from a later release, and must not be treated as
// damage.
func TestNewerFormatIsTooNewNotDamaged(t *testing.T) {
	_, after, _, m := threeSegments(t)
	for name := range after {
		if _, ok := parseName(name, segmentPrefix); !ok && name != markName {
			continue
		}

		// A segment has its version in the first block, and the mark has it in both slots.
		newer := after.with(name, func(b []byte) []byte {
			for at := 0; at < len(b) && (at == 0 || name == markName); at += blockSize {
				le.PutUint32(b[at+8:], formatVersion+1)
				le.PutUint32(b[at+12:], crcOf(b[at:at+12]))
			}
			return b
		})

		_, err := newer.openAndCompare(t, m)
		require.ErrorIs(t, err, formats.ErrOtherVersion, name)
		require.NotErrorAs(t, err, new(*DamageError))
	}
}

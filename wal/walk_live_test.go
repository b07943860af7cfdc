package wal

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/errfs"
)

func TestAWalkGivesAWriteInProgressTimeToFinish(t *testing.T) {
	for takes, want := range map[time.Duration]string{50 * time.Millisecond: "12", time.Second: "12 block@3#3"} {
		synctest.Test(t, func(t *testing.T) {
			d, began := small().flip(3, 0), time.Now()
			got, _ := walked(errfs.Wrap(flatFS{files: d.image()}, func(errfs.Op) error {
				if time.Since(began) >= takes {
					copy(d.raw, small().raw)
				}
				return nil
			}))
			require.Equal(t, want, got)
		})
	}
}

func TestAWalkStartsAgainIfASegmentIsDroppedAfterItHasReadTheMark(t *testing.T) {
	for _, withCopy := range []bool{false, true} {
		d := small().sealed(5, 6)
		if !withCopy {
			d.next.prevCopy = headerCopy{}
		}
		img, starts := d.image(), 0
		d.mark = mark{first: 2, newest: 2, gen: 6, end: 1}
		disk := &countingFS{FS: flatFS{files: img}}
		got, _ := walked(errfs.Wrap(disk, func(op errfs.Op) error {
			if op.Path == testDir {
				starts++
				maps.Copy(img, d.image())
				delete(img, segmentName(1))
			}
			return nil
		}))
		require.Equal(t, []any{"", 2, int64(0)}, []any{got, starts, disk.open.Load()})
	}
}

func TestAWalkReportsNoDamageInAFileThatHasLeftTheLogMeanwhile(t *testing.T) {
	one, reused := segmentName(1), small().hdr
	reused.gen = 9
	for what, c := range map[string]struct {
		change  func(image)
		damaged bool
	}{
		"stays":      {func(image) {}, true},
		"bad header": {func(img image) { img[one] = usedBuffer(1) }, true},
		"removed":    {func(img image) { delete(img, one) }, false},
		"reused":     {func(img image) { img[one] = encoded(&reused) }, false},
	} {
		img := small().zero(3).sealed(5, 6).image()
		disk := &countingFS{FS: flatFS{files: img}}
		err := Walk(disk, testDir, func(Record) error { c.change(img); return nil })
		require.Equal(t, c.damaged, err != nil, what)
		require.Zero(t, disk.open.Load(), what)
	}
}

func TestAWalkReadsTheRepairedFileThatACrashLeftBesideTheDamagedOne(t *testing.T) {
	img := small().zero(3).sealed(5, 6).image().plus(repairName(1), small().raw)
	for _, img := range []image{img, img.without(segmentName(1))} {
		mem := img.put(t)
		got, _ := walked(mem)
		require.Equal(t, "12345", got)
		require.Equal(t, []uint64{1, 2}, filesOf(t, mem).segments)
		requireRange(t, mustOpen(t, mem), 1, 5)
		_, err := mem.CrashClone(0, 0).Stat(filepath.Join(testDir, repairName(1)))
		require.ErrorIs(t, err, os.ErrNotExist, "a start puts it in place")
	}
}

func TestAWalkReportsABoundedNumberOfHolesAndDeliversWhatFollows(t *testing.T) {
	d, logs := newDraft(16), entries(1, walkMaxDamages+2, 1, 0)
	e := encoder{holes: map[uint64]recordHeader{}}
	for _, l := range logs[:len(logs)-1] {
		e.holes[l.Index] = recordHeader{flags: recordHole, index: l.Index}
	}
	raw, _ := e.encode(&d.hdr, 1, logs)
	copy(d.raw[blockSize:], raw)
	got, err := walkAll(t, d.image())
	require.Equal(t, []uint64{walkMaxDamages + 2}, got)
	require.Len(t, places(err), walkMaxDamages)
}

func TestAWalkReportsAPartOfAFileThatItCannotRead(t *testing.T) {
	const piece = scanWindow / blockSize
	fsys := flatFS{files: newDraft(piece + 8).image()}
	synctest.Test(t, func(t *testing.T) {
		_, err := walked(errfs.Wrap(fsys, func(op errfs.Op) error {
			if op.Offset > scanWindow {
				return errBusy
			}
			return nil
		}))
		require.ErrorIs(t, err, errBusy)
		require.False(t, errors.As(err, new(*DamageError)))
	})
}

func (f flatFS) Stat(name string) (os.FileInfo, error) {
	file, err := f.Open(name)
	if err != nil {
		return nil, err
	}
	return file.Stat()
}

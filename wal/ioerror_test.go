package wal

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
)

// countingFS counts the open files.
type countingFS struct {
	vfs.FS
	open atomic.Int64
}

type countedFile struct {
	vfs.File
	open *atomic.Int64
}

func (c *countingFS) Open(name string) (vfs.File, error) { return c.OpenFile(name, 0, 0) }

func (c *countingFS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := c.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	c.open.Add(1)
	return countedFile{f, &c.open}, nil
}

func (f countedFile) Close() error { f.open.Add(-1); return f.File.Close() }

// errBusy is not EIO, which a disk reports for damage.
var errBusy = errors.New("the device is busy")

func inBackground() bool {
	stack := debug.Stack()
	return bytes.Contains(stack, []byte("created by penstock/wal.(*Log).recover"))
}

// failEachOperation calls use once for each of its operations, and fails that one. use must then either report the
// error, or have the same result as without it. It must report a failed write or fsync, and leave no file open.
func failEachOperation(t *testing.T, img image, use func(vfs.FS) (result string, err error)) {
	var want string
	for n, more := int64(0), true; more && !t.Failed(); n++ {
		synctest.Test(t, func(t *testing.T) {
			disk := &countingFS{FS: img.put(t)}
			var seen atomic.Int64
			var failed errfs.Op
			result, err := use(errfs.Wrap(disk, func(op errfs.Op) error {
				if op.Kind == errfs.Close || inBackground() || seen.Add(1) != n {
					return nil
				}
				failed = op
				return errBusy
			}))
			more = seen.Load() >= n
			require.Zero(t, disk.open.Load(), "open files after %+v", failed)
			switch {
			case n == 0:
				want = result
				require.NoError(t, err)
			case err != nil:
				require.ErrorIs(t, err, errBusy, "%+v", failed)
			default:
				require.Equal(t, want, result, "%+v", failed)
				require.NotContains(t, []errfs.Kind{errfs.Write, errfs.Sync, errfs.SyncDir}, failed.Kind, "%+v", failed)
			}
		})
	}
}

// states are directories on which Open has different work to do.
func states(t *testing.T) (map[string]image, *specimen) {
	sp := newSpecimen(t)
	sealed, damages := sp.names()[1], sp.damages()
	name, at := sp.payload(t, sp.last)
	torn := sp.files.with(name, func(b []byte) []byte { clear(b[at/sectorSize*sectorSize:][:sectorSize]); return b })
	leftovers := maps.Clone(sp.files)
	leftovers[segmentName(1)], leftovers[spareName(1)], leftovers[reserveName] = make([]byte, 8*blockSize), make([]byte, 8*blockSize), []byte{0}
	noMark := maps.Clone(sp.files)
	delete(noMark, markName)
	unplaced := maps.Clone(sp.files)
	unplaced[repairName(newRawSegment(t, sp.files[sealed]).hdr.number)] = sp.files[sealed]
	return map[string]image{
		"empty": {}, "torn": torn, "leftovers": leftovers, "no mark": noMark, "unfinished repair": unplaced,
		"bad header": damages["header of "+sealed], "bad block": damages["zeros in "+sealed], "bad end": damages["last batch of "+sp.newest],
	}, sp
}

func TestAnIOErrorOfAStartOrARepairIsNeitherHiddenNorTakenForDamage(t *testing.T) {
	systems.Only(t)
	images, sp := states(t)
	for what, img := range images {
		t.Run(what, func(t *testing.T) {
			failEachOperation(t, img, func(fsys vfs.FS) (string, error) {
				cfg := testConfig(t, fsys)
				cfg.AllowDamage, cfg.MarkLost, cfg.Fatal = true, func(error) error { return nil }, func(error) {}
				l, err := Open(testDir, cfg)
				if err != nil {
					return "", err
				}
				result := fmt.Sprint(l.Stats().Last, l.Recovery().TornBytes, lostRanges(l.Damage()))
				if len(l.Damage()) > 0 {
					err = l.Repair(sp.lost(l))
				}
				return result + fmt.Sprint(l.Stats().Last, l.Damage()), errors.Join(err, l.Close(), l.fuse.check())
			})
		})
	}
}

// A disk may fail to read a sector once, and succeed the next time.
func TestARepairThatCannotReadAnIntactEntryOnceStillCompletes(t *testing.T) {
	images, sp := states(t)
	var failing atomic.Int32 // reads
	cfg := testConfig(t, errfs.Wrap(images["bad block"].put(t), func(op errfs.Op) error {
		if op.Kind == errfs.Read && failing.Add(-1) >= 0 {
			return syscall.EIO
		}
		return nil
	}))
	cfg.AllowDamage = true
	l, err := Open(testDir, cfg)
	require.NoError(t, err)
	lost := sp.lost(l)
	failing.Store(2) // a failed read is tried again by sectors
	require.NoError(t, l.Repair(lost))
	require.Negative(t, failing.Load())
	require.Empty(t, l.Damage())
	require.NoError(t, l.Close())
}

func TestAnIOErrorOfAWalkIsNeitherHiddenNorTakenForTheEnd(t *testing.T) {
	images, _ := states(t)
	for _, what := range []string{"torn", "bad header", "no mark"} {
		failEachOperation(t, images[what], func(fsys vfs.FS) (result string, _ error) {
			err := Walk(fsys, testDir, func(r Record) error { result += fmt.Sprint(r.Index, " "); return nil })
			if errors.Is(err, errBusy) {
				return "", err
			}
			return fmt.Sprint(result, err), nil
		})
	}
}

func TestAnIOErrorOfAScrubOrAReadIsNotTakenForDamage(t *testing.T) {
	sp := newSpecimen(t)
	failEachOperation(t, sp.files, func(fsys vfs.FS) (string, error) {
		cfg := testConfig(t, fsys)
		cfg.Fatal = func(error) {}
		l, err := Open(testDir, cfg)
		if err != nil {
			return "", err
		}
		found, err := l.Scrub(context.Background(), 0)
		if err == nil {
			_, err = l.Recheck(context.Background(), sp.last)
		}
		if err == nil {
			err = sp.check(l, sp.last)
		}
		if err == nil {
			err = l.DeleteRange(sp.marked, sp.last)
		}
		require.Empty(t, l.Damage())
		return fmt.Sprint(found, l.Stats().Last), errors.Join(err, l.Close(), l.fuse.check())
	})
}

func TestAnUnreadableLastBatchIsNotTakenForOneThatWasNeverWritten(t *testing.T) {
	before, after, _, _ := threeSegments(t)
	name, from, to := lastBatch(before, after)
	_, err := Open(testDir, testConfig(t, errfs.Wrap(after.put(t), func(op errfs.Op) error {
		if op.Kind == errfs.Read && filepath.Base(op.Path) == name && op.Offset < int64(to) && int(op.Offset)+op.Size > from {
			return syscall.EIO
		}
		return nil
	})))
	require.ErrorAs(t, err, new(*DamageError))
}

package wal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// The operations that errfs does not show.
const (
	opWriteOut  errfs.Kind = "write out"
	opDropCache errfs.Kind = "drop cache"
	opFree      errfs.Kind = "free bytes"
)

type cachedFS struct {
	vfs.FS
	inject errfs.Injector
}

type cachedFile struct {
	vfs.File
	inject errfs.Injector
}

// withPageCache is errfs.Wrap with these operations.
func withPageCache(fsys vfs.FS, inject errfs.Injector) vfs.FS {
	return cachedFS{errfs.Wrap(fsys, inject), inject}
}

func (c cachedFS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := c.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return cachedFile{f, c.inject}, nil
}

func (c cachedFS) FreeBytes(string) (int64, error) { return 1 << 30, c.inject(errfs.Op{Kind: opFree}) }

func (f cachedFile) DropCache() error { return f.inject(errfs.Op{Kind: opDropCache, Path: f.Name()}) }

func (f cachedFile) WriteOut(off, n int64) error {
	return f.inject(errfs.Op{Kind: opWriteOut, Path: f.Name(), Offset: off, Size: int(n)})
}

func named(op errfs.Op, prefix string) bool { return strings.HasPrefix(filepath.Base(op.Path), prefix) }

// openWith opens a log whose failure is left to the test, and lets its background work finish.
func openWith(t *testing.T, fsys vfs.FS, change func(*Config)) *Log {
	t.Helper()
	cfg := testConfig(t, fsys)
	cfg.AllowDamage, cfg.Fatal, cfg.MarkLost = true, func(error) {}, func(error) error { return nil }
	if change != nil {
		change(&cfg)
	}
	l, err := Open(testDir, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	synctest.Wait()
	return l
}

func withReserve(c *Config) { c.ReserveBytes = 16 * blockSize }

func filesOf(t *testing.T, fsys vfs.FS) listing {
	dir, err := list(fsys, testDir)
	require.NoError(t, err)
	return dir
}

func TestZerosAreWrittenInSmallStepsWithRestsWhileTheLogHasSpace(t *testing.T) {
	const size, ms = 2*zeroChunk + blockSize, time.Millisecond
	for _, c := range []struct {
		usedBlocks  int // of 8
		step, rests time.Duration
	}{{2, ms, 2 * ms}, {2, 50 * ms, 2 * maxRest}, {6, ms, ms}, {8, ms, 0}} {
		synctest.Test(t, func(t *testing.T) {
			var steps [][]any
			begin, done := make(chan struct{}), make(chan struct{})
			l := openWith(t, withPageCache(memfs.New(), func(op errfs.Op) error {
				switch {
				case !named(op, reserveName):
				case op.Kind == errfs.Write:
					<-begin
					time.Sleep(c.step)
				case op.Kind == opWriteOut || op.Kind == errfs.Sync:
					steps = append(steps, []any{op.Kind, int(op.Offset), op.Size})
				case op.Kind == errfs.Rename:
					close(done)
				}
				return nil
			}), func(c *Config) { c.ReserveBytes = size })
			require.NoError(t, l.StoreLog(entry(1, 1, (c.usedBlocks-1)*blockData-recordHeaderSize)))
			began := time.Now()
			close(begin)
			<-done
			require.Equal(t, 3*c.step+c.rests, time.Since(began))
			require.Equal(t, [][]any{
				{opWriteOut, 0, zeroChunk}, {opWriteOut, zeroChunk, zeroChunk}, {opWriteOut, 2 * zeroChunk, blockSize}, {errfs.Sync, 0, 0},
			}, steps)
		})
	}
}

func TestCloseAbandonsAFileOfZerosAndThatIsNoFailure(t *testing.T) {
	for _, name := range []string{spareName(2), reserveName} {
		synctest.Test(t, func(t *testing.T) {
			mem := memfs.New()
			l := openWith(t, withPageCache(mem, func(op errfs.Op) error {
				if op.Kind == errfs.Open && named(op, name) {
					time.Sleep(time.Minute)
				}
				return nil
			}), withReserve)
			began := time.Now()
			require.NoError(t, errors.Join(l.Close(), l.fuse.check()))
			require.Equal(t, time.Minute, time.Since(began), "no goroutine outlives Close")
			_, err := mem.Stat(filepath.Join(testDir, name))
			require.ErrorIs(t, err, fs.ErrNotExist)
		})
	}
}

func TestAnErrorInAnyStepOfASpareOrTheReserveIsFatalUnlessItIsLackOfSpace(t *testing.T) {
	steps := []errfs.Kind{errfs.Open, errfs.Write, opWriteOut, errfs.Sync, errfs.Close, errfs.Rename}
	for _, name := range []string{sparePrefix, reserveName} {
		for _, step := range steps {
			for _, cause := range []error{errBusy, syscall.ENOSPC} {
				synctest.Test(t, func(t *testing.T) {
					var armed atomic.Bool
					mem := memfs.New()
					l := openWith(t, withPageCache(mem, func(op errfs.Op) error {
						if op.Kind == step && named(op, name) && !named(op, spareName(2)) && armed.Swap(false) {
							return cause
						}
						return nil
					}), withReserve)
					armed.Store(true)
					if name == reserveName {
						require.True(t, l.ReleaseReserve())
						time.Sleep(DefaultSpaceCheck)
					} else {
						_ = l.StoreLogs(entries(1, 2, 1, 5*blockData)) // takes the spare, and may see the failure of the next
					}
					synctest.Wait()
					require.False(t, armed.Load())
					if errors.Is(cause, errBusy) {
						require.ErrorIs(t, l.GiveUp(), errBusy, "%s of %s", step, name)
						return
					}
					require.Empty(t, filesOf(t, mem).leftover, "%s of %s", step, name)
					require.Equal(t, name == sparePrefix, l.Stats().ReserveBytes > 0, "no writer needs the reserve")
					time.Sleep(2*noSpaceRetryInterval + 1)
					s := l.Stats()
					require.Equal(t, []any{1, true, false}, []any{s.Spares, s.ReserveBytes > 0, s.LowWater}, "%s of %s", step, name)
				})
			}
		}
	}
}

func TestAWriterGetsTheReserveAtOnceButOnlyForLackOfSpace(t *testing.T) {
	for _, size := range []int{7*blockData - recordHeaderSize, 7 * blockData} { // the second needs a larger segment
		for _, cause := range []error{nil, syscall.ENOSPC, syscall.EMFILE, errBusy} {
			synctest.Test(t, func(t *testing.T) {
				var tight atomic.Bool
				l := openWith(t, withPageCache(memfs.New(), func(op errfs.Op) error {
					if op.Kind == errfs.Remove && named(op, reserveName) {
						tight.Store(false)
					}
					if op.Kind == errfs.Write && strings.HasSuffix(op.Path, tmpSuffix) && tight.Load() {
						return cause
					}
					return nil
				}), withReserve)
				tight.Store(true)
				var err error
				began := time.Now()
				for i := uint64(1); i <= 4 && err == nil; i++ {
					err = l.StoreLog(entry(i, 1, size))
					synctest.Wait()
				}
				full := errors.Is(cause, syscall.ENOSPC)
				require.Equal(t, full, l.Stats().ReserveBytes == 0, cause)
				if cause != nil && !full {
					require.ErrorIs(t, err, cause)
					return
				}
				require.NoError(t, err)
				require.Zero(t, time.Since(began))
				require.Positive(t, l.Stats().Spares)
				require.EqualValues(t, 4*(1+blocksFor(size+recordHeaderSize))*blockSize, l.SizeFrom(1))
			})
		}
	}
}

func TestAWriterThatWaitsForASpareOnAHungDiskIsToldOfAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make(chan struct{})
		defer close(hung)
		l := openWith(t, errfs.Wrap(memfs.New(), func(op errfs.Op) error {
			if named(op, spareName(2)) {
				<-hung
			}
			return nil
		}), nil)
		require.ErrorIs(t, l.Reset(5, 1), ErrStalled)
		began := time.Now()
		require.NoError(t, errors.Join(l.Close(), l.Close()))
		require.Equal(t, closeTimeout, time.Since(began))
	})
}

func TestFreeSpaceIsUnknownAndNotLowWhileItCannotBeRead(t *testing.T) {
	for n := range int32(3) { // before the reserve is made, after it, and a second later
		synctest.Test(t, func(t *testing.T) {
			var looks atomic.Int32
			l := openWith(t, withPageCache(memfs.New(), func(op errfs.Op) error {
				if op.Kind == opFree && looks.Add(1) > n {
					return errBusy
				}
				return nil
			}), withReserve)
			time.Sleep(time.Duration(n/2)*DefaultSpaceCheck + 1)
			s := l.Stats()
			require.Equal(t, []any{int64(-1), false, n > 0}, []any{s.FreeBytes, s.LowWater, s.ReserveBytes > 0})
		})
	}
}

func TestADroppedSegmentThatCannotBecomeASpareIsRemoved(t *testing.T) {
	for _, kind := range []errfs.Kind{errfs.Other, errfs.Rename, errfs.SyncDir} {
		synctest.Test(t, func(t *testing.T) {
			fsys := errfs.Wrap(memfs.New(), nil)
			l := openWith(t, fsys, nil)
			fill(t, l, 4)
			fsys.Set(func(op errfs.Op) error { return map[errfs.Kind]error{kind: errBusy}[op.Kind] })
			require.NoError(t, l.DeleteRange(1, 2))
			l.SetFloor(4)
			synctest.Wait()
			fsys.Set(nil)
			require.Equal(t, []uint64{3, 4}, filesOf(t, fsys).segments, kind)
			require.Equal(t, 1, l.Stats().Spares, kind)
			require.Equal(t, kind == errfs.SyncDir, errors.Is(l.GiveUp(), errBusy), kind)
		})
	}
}

func TestADroppedSegmentCountsAsRetainedWhileTheMarkStillNeedsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &countingFS{FS: memfs.New()}
		fsys := errfs.Wrap(disk, nil)
		l := openWith(t, fsys, nil)
		fill(t, l, 4)
		fsys.Set(errfs.OnNth(errfs.Sync, markName, 2, errBusy, nil)) // the second slot
		require.NoError(t, l.DeleteRange(1, 2))
		l.SetFloor(4)
		synctest.Wait()
		require.Len(t, segmentFiles(t, disk), 4)
		require.EqualValues(t, 4*8*blockSize, l.Stats().RetainedBytes)
		require.NoError(t, l.Close())
		require.Zero(t, disk.open.Load())
	})
}

func TestAFloorBeyondTheEndLeavesTheNewestSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := small().image().put(t)
		l := openWith(t, mem, nil)
		require.NoError(t, errors.Join(l.DeleteRange(1, 4), l.DeleteRange(5, 5)))
		l.SetFloor(9)
		fill(t, l, 1)
		require.Equal(t, []uint64{2}, filesOf(t, mem).segments)
	})
}

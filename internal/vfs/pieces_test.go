package vfs_test

import (
	"bufio"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

const piece = 256 << 10

// recorder is a file that records how its pieces reach the disk, and fails on demand.
type recorder struct {
	vfs.File
	can           error // the result of SetDirect
	reject        error // of a direct write
	stuck         error // of WriteOut
	direct        bool
	around, total int64
	out           [][2]int64
}

func (r *recorder) SetDirect(on bool) error {
	if r.can != nil {
		return r.can
	}
	if d, ok := r.File.(vfs.Direct); ok {
		if err := d.SetDirect(on); err != nil {
			return err
		}
	}
	r.direct = on
	return nil
}

func (r *recorder) Write(p []byte) (int, error) {
	if r.direct && r.reject != nil {
		return 0, &os.PathError{Op: "write", Err: r.reject}
	}
	n, err := r.File.Write(p)
	if r.total += int64(n); r.direct {
		r.around += int64(n)
	}
	return n, err
}

func (r *recorder) WriteOut(off, n int64) error {
	r.out = append(r.out, [2]int64{off, n})
	return r.stuck
}

// write sends lines of all sizes through a buffer, like the real callers, and returns the sent bytes.
func write(t *testing.T, f vfs.File, size, longest int) (sent []byte, err error) {
	t.Helper()
	w := bufio.NewWriterSize(vfs.NewPieceWriter(f), piece)
	random := rand.New(rand.NewPCG(1, uint64(size)))
	for len(sent) < size {
		line := make([]byte, 1+random.IntN(longest))
		for i := range line {
			line[i] = byte(random.Uint32())
		}
		sent = append(sent, line...)
		if _, err := w.Write(line); err != nil {
			return sent, err
		}
	}
	return sent, w.Flush()
}

func TestPiecesHoldTheWrittenBytes(t *testing.T) {
	for _, size := range []int{0, 1, 4095, 64 << 10, piece, piece + 1, 5*piece + 70_000, 8 * piece} {
		for _, longest := range []int{3000, 2 * piece} {
			name := filepath.Join(t.TempDir(), "f")
			f, err := vfs.OS.Create(name)
			require.NoError(t, err)
			r := &recorder{File: f}
			can := f.(vfs.Direct).SetDirect(true) == nil && f.(vfs.Direct).SetDirect(false) == nil

			sent, err := write(t, r, size, longest)
			require.NoError(t, err)
			require.NoError(t, f.Sync())
			require.NoError(t, f.Close())

			got, err := os.ReadFile(name)
			require.NoError(t, err)
			require.True(t, string(sent) == string(got), "%d bytes in lines of up to %d", size, longest)
			if can && longest < piece {
				require.Less(t, r.total-r.around, int64(64<<10), "through the page cache")
			}
		}
	}
}

func TestPiecesUseThePageCacheWithoutDirectIO(t *testing.T) {
	for name, r := range map[string]*recorder{
		"it says so":          {can: errors.ErrUnsupported},
		"it says so too late": {reject: syscall.EINVAL},
	} {
		t.Run(name, func(t *testing.T) {
			fsys := memfs.New()
			f, err := fsys.Create("/f")
			require.NoError(t, err)
			r.File = f

			sent, err := write(t, r, 5*piece+1000, 3000)
			require.NoError(t, err)

			got, err := vfs.ReadFile(fsys, "/f")
			require.NoError(t, err)
			require.True(t, string(sent) == string(got))

			require.Len(t, r.out, 5, "each piece is on the disk before the next, but for the little that is the Sync's")
			for i, x := range r.out {
				require.Equal(t, [2]int64{int64(i) * piece, piece}, x)
			}
		})
	}
}

func TestAPieceThatCannotBeWrittenIsAnError(t *testing.T) {
	full := syscall.ENOSPC
	for name, r := range map[string]*recorder{"around": {reject: full}, "through": {can: errors.ErrUnsupported, stuck: full}} {
		t.Run(name, func(t *testing.T) {
			f, err := memfs.New().Create("/f")
			require.NoError(t, err)
			r.File = f
			_, err = write(t, r, 3*piece, 3000)
			require.ErrorIs(t, err, full)
			require.LessOrEqual(t, r.total, int64(piece))
		})
	}
}

package file

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink/sinktest"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

func TestAPanicInMidWriteLeavesNoFileBehindOrOpen(t *testing.T) {
	// The batch needs several writes, so the second one finds a part of it on the disk.
	large := `"` + strings.Repeat("x", pieceBytes/2) + `"`
	batch := sinktest.Batch(batchID, large, large, large, large)

	for kind, nth := range map[errfs.Kind]int{errfs.Write: 2, errfs.Sync: 1, errfs.Rename: 1} {
		t.Run(string(kind), func(t *testing.T) {
			fsys := errfs.Wrap(memfs.New(), nil)
			s := openSink(t, fsys)
			calls := map[errfs.Kind]int{}
			fsys.Set(func(op errfs.Op) error {
				calls[op.Kind]++
				if op.Kind == kind && calls[kind] == nth {
					panic("bug")
				}
				return nil
			})

			require.Panics(t, func() { s.Deliver(t.Context(), batch) })
			require.Equal(t, 1, calls[errfs.Close])
			require.Empty(t, fileNames(t, fsys))

			require.True(t, s.Deliver(t.Context(), batch).OK)
			var want []byte
			for e := range batch.Events() {
				want = append(e.AppendStructured(want), '\n')
			}
			require.Equal(t, string(want), content(t, fsys, batchID+suffix))
		})
	}
}

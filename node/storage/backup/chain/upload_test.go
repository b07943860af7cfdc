package chain

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/wal/bucket"
)

func TestUploadOfAnySizeComesBackWhole(t *testing.T) {
	piece := somePiece([]byte("one"), []byte("two"))
	var whole bytes.Buffer
	require.NoError(t, piece.write(&whole))
	size := whole.Len()

	// Some of these fill the last part exactly, and some need more parts than a download requests ahead.
	for _, partBytes := range []int{1, 7, size - 1, size, size + 1} {
		store := newMemoryStore()
		stored, err := put(t.Context(), store, someKey, nil, partBytes, piece.name(), piece.write)
		require.NoError(t, err)
		require.EqualValues(t, size, stored)
		require.Len(t, store.objects, (size+partBytes-1)/partBytes)

		catalogs, err := List(t.Context(), store, "")
		require.NoError(t, err)
		require.True(t, catalogs[0].logs[0].usable())
		entries, err := readEntries(store.objects, nil, catalogs[0].logs[0])
		require.NoError(t, err)
		require.Equal(t, piece.entries, entries)
	}
}

func TestUploadThatFailsHalfwayStaysUnfinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		piece, store := somePiece([]byte("one")), newMemoryStore()

		store.failOn("PUT", "-000002-")
		_, err := put(t.Context(), store, someKey, nil, 100, piece.name(), piece.write)
		require.ErrorIs(t, err, errAway)

		store.setFault(nil)
		_, err = put(t.Context(), store, someKey, nil, 100, piece.name(), func(w io.Writer) error {
			_, _ = w.Write(make([]byte, 150))
			return io.ErrUnexpectedEOF
		})
		require.ErrorIs(t, err, io.ErrUnexpectedEOF)

		// Each attempt has keys of its own, so that their parts never mix.
		attempts := store.objects.catalog(t).logs
		require.Len(t, attempts, 2)
		require.False(t, attempts[0].finished() || attempts[1].finished())
	})
}

func TestUploadRetriesAPartAFewTimesUnlessItIsRejected(t *testing.T) {
	for _, c := range []struct {
		fault        error
		failures     int
		wantRequests int
		wantErr      error
	}{
		{errAway, attempts - 1, attempts, nil},
		{errAway, attempts, attempts, errAway},
		{bucket.ErrRejected, 1, 1, bucket.ErrRejected},
	} {
		synctest.Test(t, func(t *testing.T) {
			piece, store, requests := somePiece([]byte("one")), newMemoryStore(), 0
			store.setFault(func(string, string) error {
				if requests++; requests <= c.failures {
					return c.fault
				}
				return nil
			})

			_, err := put(t.Context(), store, someKey, nil, defaultPartBytes, piece.name(), piece.write)
			require.ErrorIs(t, err, c.wantErr)
			require.Equal(t, c.wantRequests, requests)
		})
	}
}

func TestRemovalThatIsInterruptedLeavesNoDamagedUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		piece, store := somePiece([]byte("one")), newMemoryStore()
		_, err := put(t.Context(), store, someKey, nil, 100, piece.name(), piece.write)
		require.NoError(t, err)

		store.failOn("DELETE", "-000002-")
		require.ErrorIs(t, remove(t.Context(), store, store.objects.catalog(t).logs[0]), errAway)
		rest := store.objects.catalog(t).logs[0]
		require.False(t, rest.finished())

		store.setFault(nil)
		require.NoError(t, remove(t.Context(), store, rest))
		require.Empty(t, store.objects)
	})
}

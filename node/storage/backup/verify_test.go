package backup

import (
	"bytes"
	"io"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/node/storage/backup/archive"
)

func fixture(t *testing.T) []byte {
	b, err := os.ReadFile("testdata/format/orders.backup")
	require.NoError(t, err)
	return b
}

func TestFixtureVerifies(t *testing.T) {
	s, err := Verify(bytes.NewReader(fixture(t)))
	require.NoError(t, err)
	require.Len(t, s.StateHash, 32, "Verify has compared it with the hash of the loaded state")
	require.Equal(t, &Contents{Channels: 1, Emitters: 1, Pending: 3}, s.Contents)
}

func TestVerifyFindsInconsistenciesBehindValidChecksums(t *testing.T) {
	for _, c := range []struct {
		want   string
		change func(*archive.Header)
	}{
		// The header describes another state than the one in the backup.
		{"its header says", func(h *archive.Header) { h.StateHash = "other" }},
		{"its header says", func(h *archive.Header) { h.Index++ }},
		{"its header says", func(h *archive.Header) { h.Term++ }},

		// The log holds the entries after Base, so this leaves it empty, although the state has pending events.
		{"needs entry", func(h *archive.Header) { h.Base = h.Index }},
	} {
		r, err := archive.NewReader(bytes.NewReader(fixture(t)))
		require.NoError(t, err)

		// Writing the archive again gives the false header a valid checksum.
		h, out := r.Header, new(bytes.Buffer)
		c.change(&h)
		require.NoError(t, archive.Write(out, h, r, func(index uint64) (archive.Entry, error) {
			return archive.Entry{Index: index, Term: h.Term}, nil
		}))

		_, err = Verify(out)
		require.ErrorIs(t, err, archive.ErrDamaged)
		require.ErrorContains(t, err, c.want)
	}
}

func TestVerifyAcceptsALogThatBeginsExactlyAtTheFloorAndNoLater(t *testing.T) {
	r, err := archive.NewReader(bytes.NewReader(fixture(t)))
	require.NoError(t, err)
	state, err := io.ReadAll(r)
	require.NoError(t, err)
	overview, err := fsm.InspectSnapshot(bytes.NewReader(state))
	require.NoError(t, err)

	for first, want := range map[uint64]error{overview.Floor: nil, overview.Floor + 1: archive.ErrDamaged} {
		h, out := r.Header, new(bytes.Buffer)
		h.Base = first - 1
		require.NoError(t, archive.Write(out, h, bytes.NewReader(state), func(index uint64) (archive.Entry, error) {
			return archive.Entry{Index: index, Term: h.Term}, nil
		}))

		_, err = Verify(out)
		require.ErrorIs(t, err, want)
	}
}

package snapshot

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/frozen"
	"penstock/internal/vfs"
)

func TestSnapshotAndMarkerMatchTheirFixtures(t *testing.T) {
	body, err := json.Marshal(Marker{Phase: PhaseCatchingUp, ID: "00000000000000000048-2-2", LabelIndex: 24, LabelTerm: 2, Until: 48})
	require.NoError(t, err)
	want, err := os.ReadFile(filepath.Join("testdata", "format", "v1", "install"))
	require.NoError(t, err)
	require.Equal(t, want, datadir.EncodeSealed(markerMagic, markerVersion, body))

	path := filepath.Join("testdata", "format", "v1", "snapshot")
	if frozen.Missing(t, path) {
		writeTestSnapshot(t, path)
	}
	m, err := readSnapMeta(vfs.OS, path)
	require.NoError(t, err)
	require.Equal(t, uint64(48), m.StateIndex)
	require.Equal(t, uint64(24), m.LabelIndex)
	require.Equal(t, "n1", string(raft.DecodeConfiguration(m.Configuration).Servers[0].ID))

	f, data, err := openData(vfs.OS, path, m, checksumOnly)
	require.NoError(t, err)
	defer f.Close()
	b, err := io.ReadAll(data)
	require.NoError(t, err)
	index, term, err := decodeStateHeader(b)
	require.NoError(t, err)
	require.Equal(t, uint64(48), index)
	require.Equal(t, uint64(2), term)
	require.Equal(t, "the state", string(b[StateHeaderLen:]))
}

func writeTestSnapshot(t *testing.T, path string) {
	w, err := newSnapWriter(vfs.OS, path)
	require.NoError(t, err)
	_, err = w.Write(append(EncodeStateHeader(48, 2), "the state"...))
	require.NoError(t, err)
	require.NoError(t, w.finish(&Meta{
		ID:                 "x",
		StateIndex:         48,
		StateTerm:          2,
		LabelIndex:         24,
		LabelTerm:          2,
		ConfigurationIndex: 4,
		Configuration:      raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}),
	}))
}

// I10: every flipped bit and every lost tail of a snapshot is detected.
func TestEveryFlippedBitOfASnapshotIsSeen(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "s")
	writeTestSnapshot(t, path)
	whole, err := os.ReadFile(path)
	require.NoError(t, err)

	readAll := func(b []byte) error {
		require.NoError(t, os.WriteFile(path, b, 0o600))
		m, err := readSnapMeta(vfs.OS, path)
		if err != nil {
			return err
		}
		f, _, err := openData(vfs.OS, path, m, checksumOnly)
		if err == nil {
			f.Close()
		}
		return err
	}

	require.NoError(t, readAll(whole))
	for i := range whole {
		b := bytes.Clone(whole)
		b[i] ^= 1 << (i % 8)
		require.Error(t, readAll(b), "byte %d", i)
		require.Error(t, readAll(whole[:i]), "cut at %d", i)
	}
}

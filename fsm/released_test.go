package fsm

import (
	"bytes"
	"encoding/gob"
	"os"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

// releasedEntry is an entry, with what release 0.1.0 made of it.
type releasedEntry struct {
	Index, Term uint64
	Data        []byte
	Statuses    []byte // of its commands
	Hash        string // the start of the state's hash after it
}

// statusOf reads the status of any result. It follows the kind and the version.
func statusOf(result []byte) command.Status { return command.Status(result[2]) }

func released(m *Machine, index, term uint64, data []byte, results [][]byte) releasedEntry {
	_, hash, _ := m.StateHash()
	e := releasedEntry{Index: index, Term: term, Data: data, Hash: hash[:8]}
	for _, result := range results {
		e.Statuses = append(e.Statuses, byte(statusOf(result)))
	}
	return e
}

func writeLogsOfLevel4(t *testing.T, path string) {
	logs := make([][]releasedEntry, 16)
	for seed := range logs {
		w := newWorld(t, uint64(seed), 4)
		w.each = func(index, term uint64, data []byte, results [][]byte) {
			logs[seed] = append(logs[seed], released(w.m, index, term, data, results))
		}
		w.run(400)
	}
	var b bytes.Buffer
	packed, err := zstd.NewWriter(&b, zstd.WithEncoderLevel(zstd.SpeedBestCompression))
	require.NoError(t, err)
	require.NoError(t, gob.NewEncoder(packed).Encode(logs))
	require.NoError(t, packed.Close())
	require.NoError(t, os.WriteFile(path, b.Bytes(), 0o644))
}

// During an upgrade, nodes of two releases apply one log and compare their hashes. So no rule of a released level may
// change, not even by a fix. A changed rule needs a new level.
func TestEveryEntryOfLevel4HasTheEffectThatItHadInItsRelease(t *testing.T) {
	const path = "testdata/format/v1/logs-level4.gob.zst"
	if _, err := os.Stat(path); os.IsNotExist(err) && *update {
		writeLogsOfLevel4(t, path)
	}
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	packed, err := zstd.NewReader(bytes.NewReader(b))
	require.NoError(t, err)
	defer packed.Close()
	var logs [][]releasedEntry
	require.NoError(t, gob.NewDecoder(packed).Decode(&logs))
	require.NotEmpty(t, logs)
	for i, log := range logs {
		m := newHarness(t).m
		for _, want := range log {
			results, err := m.Apply(want.Index, want.Term, want.Data)
			require.NoError(t, err)
			got := released(m, want.Index, want.Term, nil, results)
			require.Equal(t, want.Statuses, got.Statuses, "log %d, entry %d", i, want.Index)
			require.Equal(t, want.Hash, got.Hash, "log %d, entry %d", i, want.Index)
		}
	}
}

package oracle

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/wal"
)

func TestAFlippedBitAfterTheLastEntryLeavesALogWhole(t *testing.T) {
	dir, data := t.TempDir(), []byte("the only entry")
	log, err := wal.Open(dir, wal.Config{SegmentBytes: wal.MinSegmentBytes, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	require.NoError(t, log.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop, Data: data}}))
	require.NoError(t, log.Close())
	segments, err := filepath.Glob(filepath.Join(dir, "wal-*.seg"))
	require.NoError(t, err)
	require.Len(t, segments, 1)
	content, err := os.ReadFile(segments[0])
	require.NoError(t, err)
	flip := func(at int) *Log {
		content[at] ^= 1
		require.NoError(t, os.WriteFile(segments[0], content, 0o600))
		return Read(vfs.OS, "n1", dir)
	}

	l := flip(len(content) - 1)
	require.Contains(t, l.Problem, "invalid tag")
	require.Equal(t, len(content)-wal.SegmentStep, l.StrayAt)
	require.Len(t, l.Entries, 1)

	l = flip(bytes.Index(content, data))
	require.NotEmpty(t, l.Problem)
	require.Zero(t, l.StrayAt, "the second bit is in an entry")
}
